/** Service discovery: instances register themselves, and their clients watch them. */

import { Client } from "d-engine";

/** An instance that has crashed is removed after this time. */
const TTL_MS = 5000;

/** Keeps an instance registered, and prints each state of its registration. */
async function register(client: Client, key: string, address: string, signal: AbortSignal): Promise<void> {
  await using registration = await client.register(key, address, { ttlMs: TTL_MS, signal });
  for await (const state of registration.states({ signal })) console.log(`${key}: ${registration.error ?? state}`);
}

/** Prints all instances and then every change. At its start, it waits for the cluster. */
async function watch(client: Client, prefix: string, signal: AbortSignal): Promise<void> {
  await using instances = await client.cache({ prefix }, { lazy: true });
  const changes = await instances.watch({ signal });
  for (const { key, value } of changes.kvs) console.log(`+ ${key} ${value}`);
  for await (const { events } of changes) {
    for (const { kind, kv } of events) console.log(kind === "put" ? `+ ${kv.key} ${kv.value}` : `- ${kv.key}`);
  }
}

const [command, name, instance, address] = process.argv.slice(2);
if (!(command === "watch" && name) && !(command === "register" && address)) {
  console.error("usage: discovery.mts watch NAME | register NAME INSTANCE ADDRESS");
  process.exit(2);
}
const stop = new AbortController();
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => stop.abort());

await using client = new Client({ followRestore: true });
try {
  if (address === undefined) await watch(client, `services/${name}/`, stop.signal);
  else await register(client, `services/${name}/${instance}`, address, stop.signal);
} catch (error) {
  if (!stop.signal.aborted) throw error;
}

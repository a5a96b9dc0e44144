/** Service discovery: instances register themselves under a lease, and their clients watch them. */

import { setTimeout } from "node:timers/promises";
import { Client, DEngineError } from "d-engine";

/** An instance that has crashed is removed after this time. */
const TTL_MS = 5000;

/** Keeps an instance registered until `signal` aborts. It fails if no node is reachable for longer than the TTL. */
async function register(client: Client, key: string, address: string, signal: AbortSignal): Promise<void> {
  await client.withLease(TTL_MS, async (lease) => {
    await client.put(key, address, { lease: lease.id, signal });
    console.log(`registered ${key} at ${address}`);
    await lease.lost({ signal });
  });
}

/** Prints all instances and then every change. `known` has the instances that earlier watches have printed. */
async function watch(client: Client, prefix: string, known: Set<string>, signal: AbortSignal): Promise<void> {
  const show = (key: string, address?: Buffer): void => {
    if (address === undefined) known.delete(key);
    else known.add(key);
    console.log(address === undefined ? `- ${key}` : `+ ${key} ${address}`);
  };
  await using instances = await client.watchFromSnapshot({ prefix }, { signal });
  const current = new Map(instances.kvs.map(({ key, value }) => [key.toString(), value]));
  for (const key of new Set([...known, ...current.keys()])) show(key, current.get(key));
  for await (const { events } of instances) {
    for (const { kind, kv } of events) show(kv.key.toString(), kind === "put" ? kv.value : undefined);
  }
}

const [command, name, instance, address] = process.argv.slice(2);
if (!(command === "watch" && name) && !(command === "register" && address)) {
  console.error("usage: discovery.mjs watch NAME | register NAME INSTANCE ADDRESS");
  process.exit(2);
}
const stop = new AbortController();
const { signal } = stop;
process.once("SIGINT", () => stop.abort());

const known = new Set<string>();
while (!signal.aborted) {
  await using client = new Client();
  while (!signal.aborted) {
    try {
      if (address === undefined) await watch(client, `services/${name}/`, known, signal);
      else await register(client, `services/${name}/${instance}`, address, signal);
    } catch (error) {
      // A retry would not help.
      if (!(error instanceof DEngineError) || error.code === "InvalidArgument") throw error;
      if (signal.aborted) break;
      console.error(error.message);
      await setTimeout(1000);
      // A client belongs to one cluster. After a restore, start over with a new client.
      if (error.code === "WrongCluster") break;
    }
  }
}

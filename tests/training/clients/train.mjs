// Trains the addon for Node.js: see ../src/main.rs.

import { Client, Operation } from "d-engine";

const PHASE_MS = 2000;

const client = new Client({ callTimeoutMs: 60_000 });
const cache = await client.cache({ prefix: "tenants/0/" });

async function call(prefix) {
  const watch = await client.watch({ prefix });
  const updates = watch[Symbol.asyncIterator]();
  for (let round = 0, end = performance.now() + PHASE_MS; performance.now() < end; round++) {
    const key = `${prefix}${round % 50}`;
    await client.put(key, Buffer.alloc(round % 101 === 100 ? 128 << 10 : 16 << (round % 7)));
    await client.get(key);
    await client.get(key, { consistency: "eventual" });
    await client.increment(`counters/${prefix}`, 1, { ttlMs: 1000 });
    await updates.next();
    cache.get(`tenants/0/${round % 50}`);
    if (round % 11 === 0) {
      for await (const _ of client.range({ prefix }));
      await client.withLock(`locks/${prefix}`, ({ stillHeld }) =>
        client.txn({ compare: [stillHeld], then: [Operation.delete(key)] }),
      );
    }
  }
  await updates.return();
}

for (const length of [1, 64]) await Promise.all(Array.from({ length }, (_, number) => call(`tenants/${number}/`)));
await client.close();

// The worker of d-engine's client.

import assert from "node:assert/strict";
import { type Cache, Client, Condition, Operation, type Watch } from "d-engine";
import {
  child,
  children,
  LONG_TTL_SECONDS,
  type Request,
  readEach,
  SHORT_TTL_SECONDS,
  type Step,
  scan,
  serve,
} from "./worker.js";

const caches = new Map<string, Cache>();
/** The last scheduled time of a job, from yesterday on. */
let scheduledMs = Date.now() - 86_400_000;

async function cached(client: Client, prefix: string): Promise<Cache> {
  const cache = caches.get(prefix) ?? (await client.cache({ prefix }));
  caches.set(prefix, cache);
  return cache;
}

async function length(entries: AsyncIterable<unknown>): Promise<number> {
  let count = 0;
  for await (const _ of entries) count++;
  return count;
}

async function receive(watch: Watch, events: number): Promise<void> {
  let received = 0;
  for await (const update of watch) {
    received += scan(update.events);
    if (received >= events) break;
  }
  assert.equal(received, events);
}

async function prepare(c: Client, r: Request, caller: number): Promise<Step | undefined> {
  const [key, value, prefix] = [child(r, caller), Buffer.alloc(r.bytes), { prefix: r.key }];
  const watch = (): Promise<Watch> => c.watch(prefix, { fromRevision: r.revision });
  switch (r.feature) {
    case "get":
      return () => c.get(key);
    case "put":
      return () => c.put(key, value);
    case "txn": {
      const keys = children(r);
      return () => c.txn({ compare: [Condition.missing(r.key)], then: keys.map((key) => Operation.put(key, value)) });
    }
    case "counter":
      return () => c.increment(r.key);
    case "lease":
      return async () => c.revokeLease((await c.grantLease(SHORT_TTL_SECONDS * 1000)).lease);
    case "renew": {
      const { lease } = await c.grantLease(LONG_TTL_SECONDS * 1000);
      return () => c.renewLease(lease);
    }
    case "keep":
      return async () => (await c.keepLease(SHORT_TTL_SECONDS * 1000)).release();
    case "getmany": {
      const keys = children(r);
      return () => c.getMany(keys);
    }
    case "count":
      return async () => assert.equal(Number(await c.count(prefix)), r.count);
    case "list":
      return async () => assert.equal(await length(c.range(prefix)), r.count);
    case "history":
      return async () => assert.equal(await length(c.history(r.key)), r.count);
    case "catchup":
      return async () => receive(await watch(), r.count);
    case "watch": {
      const open = await watch();
      return () => receive(open, r.count);
    }
    case "cacheupdate": {
      const cache = await c.cache(prefix);
      return () => cache.waitFor(r.revision).then(() => cache.close());
    }
    case "cacheload":
      return async () => (await c.cache(prefix)).close();
    case "cacheget": {
      const cache = await cached(c, r.key);
      return readEach(r, (key) => cache.get(key));
    }
    case "cachescan": {
      const cache = await cached(c, r.key);
      return () => assert.equal(scan(cache.range()), r.count);
    }
    case "register":
      return async () => (await c.register(r.key, value)).close();
    case "once":
      return async () => {
        const run = await c.once(r.key, new Date(++scheduledMs));
        assert(run.won);
        await run.finish();
      };
    case "lock":
      return async () => (await c.lock(r.key)).release();
    case "elect":
      return async () => (await c.election(r.key).campaign(value)).release();
    case "semaphore":
      return async () => (await c.semaphore(r.key, r.count)).release();
    default:
      return undefined;
  }
}

void serve((address) => prepare.bind(undefined, new Client({ endpoints: [address], callTimeoutMs: 30_000 })));

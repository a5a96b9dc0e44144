// The worker of npm's etcd3.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { Etcd3, type IKeyValue, type Watcher } from "etcd3";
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

async function list(c: Etcd3, prefix: string): Promise<IKeyValue[]> {
  return (await c.getAll().prefix(prefix).exec()).kvs;
}

async function load(c: Etcd3, prefix: string): Promise<Map<string, IKeyValue>> {
  return new Map((await list(c, prefix)).map((kv) => [kv.key.toString(), kv]));
}

/** Returns an entry that the caller may change. */
function copy(kv: IKeyValue): IKeyValue {
  return { ...kv, key: Buffer.from(kv.key), value: Buffer.from(kv.value) };
}

/** Returns the step of a feature that reads a cache. */
function reads(cache: Map<string, IKeyValue>, r: Request): Step {
  switch (r.feature) {
    case "cacheget":
      return readEach(r, (key) => cache.get(key));
    case "copyget":
      return readEach(r, (key) => copy(cache.get(key) ?? assert.fail(key)));
    case "cachescan":
      return () => scan(cache.values());
    default:
      return () => scan(Array.from(cache.values(), copy));
  }
}

/** Reads the versions of a key, newest first, and returns their number. */
async function readVersions(c: Etcd3, key: string): Promise<number> {
  for (let count = 1, revision = 0; ; count++) {
    const [kv] = (await c.get(key).revision(revision).exec()).kvs;
    assert(kv);
    if (kv.version === "1") return count;
    revision = Number(kv.mod_revision) - 1;
  }
}

async function receive(watcher: Watcher, events: number): Promise<void> {
  let received = 0;
  await new Promise<void>((resolve) =>
    watcher.on("data", (response) => {
      received += scan(response.events);
      if (received >= events) resolve();
    }),
  );
  void watcher.cancel();
}

async function withLease(c: Etcd3, work: (lease: string) => Promise<unknown>): Promise<void> {
  const lease = c.lease(SHORT_TTL_SECONDS);
  await work(await lease.grant());
  await lease.revoke();
}

async function prepare(c: Etcd3, r: Request, caller: number): Promise<Step | undefined> {
  const [key, value] = [child(r, caller), Buffer.alloc(r.bytes)];
  const ifAbsent = (key: string) => c.if(key, "Version", "==", 0);
  const watch = () => c.watch().prefix(r.key).startRevision(String(r.revision));
  switch (r.feature) {
    case "get":
      return () => c.get(key).buffer();
    case "put":
      return () => c.put(key).value(value).exec();
    case "txn": {
      const keys = children(r);
      return () => {
        const puts = keys.map((key) => c.put(key).value(value));
        return ifAbsent(r.key)
          .then(...puts)
          .commit();
      };
    }
    case "counter":
      return () =>
        c
          .stm({ retries: 10_000 })
          .transact(async (txn) => txn.put(r.key).value(((await txn.get(r.key).number()) ?? 0) + 1));
    case "lease":
      return async () =>
        c.leaseClient.leaseRevoke({ ID: (await c.leaseClient.leaseGrant({ TTL: SHORT_TTL_SECONDS })).ID });
    case "renew": {
      const lease = c.lease(LONG_TTL_SECONDS, { autoKeepAlive: false });
      await lease.grant();
      return () => lease.keepaliveOnce();
    }
    case "keep":
      return () => withLease(c, async () => {});
    case "getmany": {
      const keys = children(r);
      return () => c.kv.txn({ success: keys.map((key) => ({ request_range: { key: Buffer.from(key) } })) });
    }
    case "count":
      return async () => assert.equal(await c.getAll().prefix(r.key).count(), r.count);
    case "list":
      return async () => assert.equal(scan(await list(c, r.key)), r.count);
    case "history":
      return async () => assert.equal(await readVersions(c, r.key), r.count);
    case "catchup":
      return () => receive(watch().watcher(), r.count);
    case "watch": {
      const watcher = await watch().create();
      return () => receive(watcher, r.count);
    }
    case "cacheload":
      return () => load(c, r.key);
    case "cacheget":
    case "copyget":
    case "cachescan":
    case "copyscan":
      return reads(await load(c, r.key), r);
    case "register":
      return () => withLease(c, (lease) => c.put(r.key).value(value).lease(lease).exec());
    case "once":
      return () =>
        withLease(c, async (lease) => {
          const run = `${r.key}/${randomUUID()}`;
          await ifAbsent(run).then(c.put(run).value("running").lease(lease)).commit();
          await c.put(run).value("done");
        });
    case "lock":
      // Its lock cannot wait.
      return r.callers === 1 ? () => c.lock(r.key).do(() => {}) : undefined;
    case "elect":
      return async () => {
        const campaign = c.election(r.key).campaign(value.toString());
        await once(campaign, "elected");
        await campaign.resign();
      };
    default:
      return undefined;
  }
}

void serve((hosts) =>
  prepare.bind(undefined, new Etcd3({ hosts, grpcOptions: { "grpc.max_receive_message_length": -1 } })),
);

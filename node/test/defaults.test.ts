/** The obvious call is the safe one, also in a program that no compiler has checked. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { Client, DEngineError, ERROR_NUMBERS, type JobRun, type Keys, type Leased, Operation } from "d-engine";
import { OnceCoordinator } from "d-engine/node-cron";
import { TestCluster } from "d-engine/testing";
import { cli, collect, inTime, sharedCluster, untyped } from "./support.js";

/** A lock of a test must not expire on a busy machine. */
const ttlMs = 600_000;
const timeoutMs = 60_000;
const invalid = { code: "InvalidArgument", outcome: "notApplied" };
const scheduled = new Date(1);

const keysOf = (kvs: { key: Buffer }[] = []): string => kvs.map(({ key }) => key).join("");

async function stopped({ signal }: Leased): Promise<void> {
  if (!signal.aborted) await inTime("the signal", once(signal, "abort"));
}

async function fill(client: Client, keys: string, bytes = 0): Promise<void> {
  await Promise.all([...keys].map((key) => client.put(key, Buffer.alloc(bytes))));
}

async function won(client: Client, name: string): Promise<JobRun> {
  const run = await client.once(name, scheduled, { ttlMs, takeover: true, timeoutMs });
  assert.ok(run.won);
  return run;
}

test("an error keeps the number of an unknown code", () => {
  const error: DEngineError = require("./dist/error.js").failed({ detail: { code: 77 }, message: "" });
  assert.deepEqual([error.code, error.number], ["Unrecognized", 77]);
  assert.equal(new DEngineError("Locked", "notApplied", "").number, ERROR_NUMBERS.Locked);
});

describe("with one node", () => {
  const cluster = sharedCluster();

  test("an empty bound deletes nothing", async () => {
    const client = cluster.client();
    await fill(client, "ab");
    const ranges: Keys[] = [{ prefix: "" }, { start: "" }, { start: "", end: "b" }, { start: "a", end: "" }];
    for (const keys of [...ranges, untyped({ all: false }), untyped({ all: true, prefix: "a" })]) {
      await assert.rejects(client.deleteRange(keys), invalid);
      const nested = async (): Promise<unknown> =>
        await client.txn({ then: [Operation.txn({ then: [Operation.deleteRange(keys)] })] });
      await assert.rejects(nested, invalid);
    }
    assert.equal(await client.count({ all: true }), 2);
  });

  test("a deliberate range without an end deletes its keys, and none outside its namespace", async () => {
    const [client, other] = [cluster.client(), cluster.client()];
    const last = Buffer.from([0xff]);
    await Promise.all([fill(client, "\0abcd"), fill(other, "a"), client.put(last, "")]);
    for (const keys of [{ prefix: last }, { start: "d" }, { key: "a" }]) {
      assert.equal(Number((await client.deleteRange(keys)).deleted), 1);
    }
    assert.equal(Number((await client.deleteRange({ all: true })).deleted), 3);
    await fill(client, "a");
    await client.txn({ then: [Operation.deleteRange({ all: true })] });
    assert.deepEqual([await client.count({ all: true }), await other.count({ all: true })], [0, 1]);
  });

  test("a namespace with an empty prefix does not clear the store", async () => {
    await using client = cluster.closable();
    await assert.rejects(client.namespace("").txn({ otherwise: [Operation.deleteRange({ all: true })] }), invalid);
  });

  test("a lock or an election needs a name", async () => {
    const client = cluster.client();
    await assert.rejects(client.withLock("", assert.fail as never), invalid);
    await assert.rejects(
      client.election("").keepLeading("", () => {}),
      invalid,
    );
  });

  test("closing a namespace leaves its client and its locks", async () => {
    const client = cluster.closable();
    for (const prefix of ["", "view/"]) {
      const view = client.namespace(prefix);
      await using lock = await view.lock("kept", { ttlMs });
      assert.equal(await view.close(), false);
      await view[Symbol.asyncDispose]();
      assert.ok((await view.txn({ compare: [lock.stillHeld] })).succeeded);
    }
    await client.close();
    await assert.rejects(client.namespace("view/").get("key"), { code: "Closed" });
  });

  test("a range in a transaction is complete, or throws", async () => {
    const client = cluster.client();
    await fill(client, "abcde", 400_000);
    const all = { all: true } as const;
    await assert.rejects(client.txn({ then: [Operation.range(all), Operation.deleteRange(all)] }), invalid);
    const nested = Operation.txn({ then: [Operation.range(all)] });
    const { results } = await client.txn({ then: [Operation.range(all, { limit: 1 }), nested] });
    assert.equal(keysOf(results[0]?.range?.kvs), "a");
    assert.throws(() => results[1]?.txn?.results[0]?.range?.kvs, { ...invalid, outcome: "applied" });
  });

  test("a cursor leads through the pages of one revision", async () => {
    const client = cluster.client();
    await fill(client, "abc");
    const first = await client.rangePage({ all: true }, { limit: 2 });
    await client.delete("c");
    const second = await client.rangePage({ all: true }, { limit: 2, cursor: first.cursor });
    assert.deepEqual([keysOf(first.kvs), keysOf(second.kvs), second.cursor], ["ab", "c", undefined]);
  });

  test("a cache throws outside its range, and once its client is closed", async () => {
    const client = cluster.closable();
    const cache = await client.cache({ prefix: "settings/" });
    assert.deepEqual([cache.get("settings/theme"), cache.range()], [undefined, []]);
    assert.throws(() => cache.get("theme"), invalid);
    assert.throws(() => cache.range({ prefix: "other/" }), invalid);
    await client.close();
    assert.throws(() => cache.get("settings/theme"), { code: "Closed" });
    assert.throws(() => cache.range(), { code: "Closed" });
  });

  test("a run that is closed like a lock throws, and does not block its job", async () => {
    const client = cluster.client();
    const scope = async (): Promise<void> => {
      // @ts-expect-error: a run is not disposable
      await using _ = await won(client, "report");
      assert.fail("the block has run");
    };
    await assert.rejects(scope, { name: "TypeError", message: /`execute`/ });
    await (await won(client, "report")).abandon({ timeoutMs });
    assert.equal((await won(client, "report")).record.attempt, 3);
  });

  test("finish tells its options from an error", async () => {
    const client = cluster.client();
    const cases: [(run: JobRun) => Promise<unknown>, string, string][] = [
      [(run) => run.finish({ timeoutMs }), "succeeded", ""],
      [(run) => run.finish(undefined, { timeoutMs }), "succeeded", ""],
      [(run) => run.finish(new RangeError("late")), "failed", "RangeError: late"],
      [(run) => run.finish({ status: 500 }, { timeoutMs }), "failed", "{ status: 500 }"],
      [(run) => assert.rejects(run.execute(() => Promise.reject({ timeoutMs: 1 }))), "failed", "{ timeoutMs: 1 }"],
      [(run) => assert.rejects(run.execute(() => Promise.reject())), "failed", "undefined"],
      [
        (run) => assert.rejects(run.finish(null, untyped({ timeout: 1 })), invalid).then(() => run.finish()),
        "succeeded",
        "",
      ],
    ];
    for (const [index, [end, ...expected]] of cases.entries()) {
      await end(await won(client, `job${index}`));
      const { record } = await client.once(`job${index}`, scheduled);
      assert.deepEqual([record.status, record.error], expected, `${end}`);
    }
  });

  test("finish with a thrown plain object names the remedy, and does not block its job", async () => {
    const client = cluster.client();
    const run = await won(client, "report");
    await assert.rejects(run.finish({ status: 500 }), { ...invalid, message: /`finish\(object, \{\}\)`/ });
    assert.equal((await won(client, "report")).record.attempt, 2);
  });

  test("a run is executed only once", async () => {
    const run = await won(cluster.client(), "report");
    await run.execute(async () => {
      await assert.rejects(run.execute(assert.fail as never), { code: "Closed", message: /`once` for each run/ });
      assert.ok(run.isHeld);
    });
  });

  test("await using does not begin with a released lock", async () => {
    const released = await cluster.client().lock("job", { ttlMs });
    await released.release();
    const scope = async (): Promise<void> => {
      await using _ = released;
      assert.fail("the block has run");
    };
    await assert.rejects(scope, { code: "Closed", outcome: "notApplied", message: /`withLock`/ });
  });

  test("a scope fails if another one has released their shared lock", async () => {
    const shared = await cluster.client().lock("job", { ttlMs });
    const scope = async (work: () => unknown): Promise<void> => {
      await using _ = shared;
      await work();
    };
    await assert.rejects(
      scope(() => scope(() => {})),
      { code: "Closed", outcome: "unknown" },
    );
  });

  test("a library may test for the dispose method before it calls it", async () => {
    const lock = await cluster.client().lock("job", { ttlMs });
    if (typeof lock[Symbol.asyncDispose] === "function") await lock[Symbol.asyncDispose]();
    assert.equal(lock.state, "released");
  });

  test("a generator is rejected as work, because it would run after the release", async () => {
    const client = cluster.client();
    async function* work(): AsyncGenerator<never> {}
    for (const block of [
      () => client.withLock("lock", work),
      () => client.withLease(ttlMs, work),
      () => client.election("election").withLeadership("", work),
      () => client.election("election").keepLeading("", work),
      async () => (await won(client, "job")).execute(work),
    ]) {
      await assert.rejects(block, invalid, `${block}`);
    }
  });

  test("a leader's work that returns because its client closes is not finished", async () => {
    const client = cluster.closable();
    const result = await client.election("migration").keepLeading("", async (leadership) => {
      void client.close({ timeoutMs });
      await stopped(leadership);
      return "finished";
    });
    assert.equal(result, undefined);
  });

  test("a loss stops the work of each kind of block, and fails the block although the work returns", async () => {
    const client = cluster.client();
    const work = (held: Leased): Promise<unknown> => Promise.all([client.revokeLease(held.lease), stopped(held)]);
    for (const block of [
      () => client.withLock("lock", work, { ttlMs }),
      () => client.withLease(ttlMs, work),
      () => client.election("election").withLeadership("", work, { ttlMs }),
      async () => (await won(client, "job")).execute(work),
    ]) {
      await assert.rejects(block, { code: "LeaseNotFound" }, `${block}`);
    }
  });

  test("concurrent blocks of one client take turns", async () => {
    const client = cluster.client();
    let inside = 0;
    const work = async (): Promise<number> => {
      inside++;
      await client.get("key");
      return inside--;
    };
    assert.deepEqual(await Promise.all([1, 2, 3].map(() => client.withLock("job", work, { ttlMs }))), [1, 1, 1]);
  });

  test("every unknown option is rejected before anything is sent", async () => {
    const client = cluster.client();
    await fill(client, "a");
    await using cache = await client.cache({ all: true });
    for (const request of [
      () => client.deleteRange({ prefix: "a" }, untyped({ dryRun: true })),
      () => client.delete("a", Object.create({ dryRun: true })),
      () => client.put("key", "", untyped({ secondsToLive: 60 })),
      () => client.put("key", "", untyped({ ttl: undefined })),
      () => client.put("key", "", untyped({ consistency: "linearizable" })),
      () => client.increment("key", 1, untyped({ maximum: 0 })),
      () => client.compareAndSwap("key", null, "", untyped({ ifAbsent: true })),
      () => client.get("key", untyped({ rev: 1n })),
      () => collect(client.range({ all: true }, untyped({ cursor: "" }))),
      () => client.watchFromSnapshot("key", untyped({ noPuts: true })),
      () => client.withLock("job", () => {}, untyped({ timeout: 1000 })),
      () => client.semaphore("job", 2, untyped({ permits: 3 })),
      () => client.election("job").campaign("", untyped({ permits: 2 })),
      () => client.close(untyped({ force: true })),
      async () => Reflect.apply(client.election, client, ["job", { ttlMs }]),
      async () => Reflect.apply(cache.range, cache, [{ all: true }, { limit: 1 }]),
      async () => Reflect.apply(Operation.get, undefined, ["key", { revision: 1n }]),
      async () => Reflect.apply(cache.get, cache, ["a", { revision: 1n }]),
      async () => Reflect.apply(client.namespace, client, ["a", { readOnly: true }]),
      async () => Reflect.apply(Operation.txn, undefined, [{}, { revision: 1n }]),
      () => client.txn({ then: [untyped({ put: { key: "key", value: "", ttl: 1000 } })] }),
      () => client.txn({ then: [untyped({ ...Operation.delete("a"), dryRun: true })] }),
      () => client.txn({ compare: [untyped({ key: "a", op: "greater", version: 0n })] }),
      async () => Operation.put("key", "", untyped({ ttl: 1000 })),
      async () => Operation.range({ all: true }, untyped({ revision: 1n })),
      async () => new OnceCoordinator(client, untyped({ noOverlap: true })),
    ]) {
      await assert.rejects(request, { ...invalid, message: /has no option/ }, `${request}`);
    }
    assert.throws(() => Operation.put("key", "", untyped(1000)), invalid);
    await assert.rejects(client.rangePage({ all: true }, untyped({ descending: "false" })), invalid);
    await assert.rejects(client.cache("a", untyped({ lazy: "false" })), invalid);
    await assert.rejects(client.lock("job", { label: "one", value: "other" }), invalid);
    assert.equal(keysOf((await client.rangePage({ all: true })).kvs), "a");
    await client.txn({ then: [...["a"].map(Operation.get), ...["a"].map<Operation>(untyped(Operation.delete))] });
  });

  test("a wrong option of a release leaves the lock held", async () => {
    await using lock = await cluster.client().lock("job", { ttlMs });
    await assert.rejects(lock.release(untyped({ timeout: 1 })), invalid);
    assert.ok(lock.isHeld);
  });

  test("a new lease has its ID under both names", async () => {
    const client = cluster.client();
    await using kept = await client.keepLease(ttlMs);
    for (const { id, lease } of [kept, await client.grantLease(ttlMs)]) {
      await client.put("key", "", { lease: id });
      assert.equal((await client.get("key")).kv?.lease, lease);
    }
  });

  test("a plain string is not taken for a range", async () => {
    const client = cluster.client();
    await using cache = await client.cache({ key: "users/" });
    for (const request of [
      () => collect(client.range(untyped("users"))),
      () => client.rangePage(untyped("users")),
      () => client.count(untyped(Buffer.from("users"))),
      () => client.deleteRange(untyped("users")),
      () => client.watch("users/"),
      () => client.watchFromSnapshot("users/"),
      () => client.cache("users/"),
      async () => cache.range(untyped("users/")),
      async () => Operation.range(untyped("users")),
      async () => Operation.deleteRange(untyped("users")),
    ]) {
      await assert.rejects(request, { ...invalid, message: /pass \{ prefix \}/ }, `${request}`);
    }
  });
});

test("a lock waits for a cluster that starts later, and connect does not", async () => {
  await using cluster = await TestCluster.start();
  await cluster.kill(0);
  const { endpoints } = cluster;
  const locked = cluster.client({ callTimeoutMs: 500 }).lock("job", { ttlMs });
  await assert.rejects(Client.connect({ endpoints, callTimeoutMs: 1500 }), DEngineError);
  await cluster.restart(0);
  assert.ok((await locked).isHeld);
});

test("a cache throws while its permission is revoked, and its watch then resumes", async () => {
  await using cluster = await TestCluster.start();
  for (const user of ["root", "app"]) cli(cluster, `user add ${user} --new-password-file password --role root`);
  cli(cluster, "auth enable", "root");
  await assert.rejects(cluster.client().get("key"), { code: "Unauthenticated", isPermissionDenied: false });
  const cache = await cluster.client({ user: "app", password: "sesame" }).cache("key");
  await using changes = await cache.watch();
  // Repeated reads make the cache keep their results.
  for (let repeat = 0; repeat < 3; repeat++) assert.deepEqual([cache.get("key"), cache.range()], [undefined, []]);
  cli(cluster, "user revoke-role app root", "root");
  cli(cluster, "kv put key new", "root");
  for (const deadline = Date.now() + timeoutMs; cache.state !== "ended"; await pause(10)) {
    assert.ok(Date.now() < deadline, "the cache goes on");
  }
  assert.throws(() => cache.get("key"), { code: "FailedPrecondition", isPermissionDenied: true });
  assert.throws(() => cache.range(), { isPermissionDenied: true });
  assert.ok(cache.error?.isPermissionDenied);
  cli(cluster, "user grant-role app root", "root");
  assert.equal(`${(await changes.next({ timeoutMs })).events[0]?.kv.value}`, "new");
  assert.equal(`${cache.get("key")?.value}`, "new");
});

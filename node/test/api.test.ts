/** What the conformance suite does not cover: the types, the checks of arguments, and the idioms of JavaScript. */

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { Readable } from "node:stream";
import { describe, test } from "node:test";
import { Client, Condition, DEngineError, FencingToken, Operation, type Txn, version } from "d-engine";
import { TestCluster } from "d-engine/testing";
import { cli, collect, inTime, sharedCluster, untyped } from "./support.js";

/** A lock of a test must not expire on a busy machine. */
const ttlMs = 600_000;
/** For the wait after a release, which a busy machine may finish in the background. */
const timeoutMs = 60_000;

test("the package has the version of the library", () => {
  assert.equal(require("d-engine/package.json").version, version);
});

test("the manifest at the root of the repository describes the same package", () => {
  const [root, own] = [require("../../package.json"), require("../package.json")];
  const inherited = (manifest: typeof own): string =>
    JSON.stringify(["name", "version", "license", "main", "exports", "files", "engines"].map((name) => manifest[name]));
  assert.equal(inherited(root).replaceAll("node/", ""), inherited(own));
});

test("import and require load the same classes", async () => {
  assert.equal((await import("d-engine")).DEngineError, DEngineError);
});

test("wrong client options are rejected with their name", () => {
  for (const [options, message] of [
    ["127.0.0.1:1", /must be an object/],
    [{ hosts: ["127.0.0.1:1"] }, /no option "hosts"/],
    [{ endpoints: "127.0.0.1:1" }, /endpoints must be an array/],
    [{ endpoints: ["127.0.0.1:port"] }, /127.0.0.1:port/],
    [{ callTimeoutMs: Number.NaN }, /callTimeoutMs/],
    [{ user: "\ud800" }, /user must be a well-formed string/],
    [{ consistency: "strong" }, /one of "linearizable"/],
  ] as const) {
    assert.throws(() => new Client(untyped(options)), { name: "DEngineError", code: "InvalidArgument", message });
  }
});

test("operators order fencing tokens by number, and strings still show their text", () => {
  const [nine, ten, restored] = [new FencingToken(2n, 9n), new FencingToken(0n, 10n), new FencingToken(1n, 11n)];
  assert.deepEqual([nine < ten, ten < restored, nine >= ten], [true, true, false]);
  // biome-ignore lint/style/useTemplate: `+` converts in another way than a template
  assert.deepEqual([`${ten}`, "token " + ten], ["10", "token 10"]);
  assert.ok(FencingToken.parse(JSON.parse(JSON.stringify(nine))).equals(nine));
  assert.throws(() => FencingToken.parse(untyped(0.1)), { code: "InvalidArgument" });
});

test("an error with a revision and a leader converts to JSON", () => {
  const leader = { nodeId: 1, clientAddress: "", applicationAddress: "", term: 2n };
  const json = JSON.parse(JSON.stringify(new DEngineError("Behind", "notApplied", "why", { revision: 7n, leader })));
  assert.deepEqual([json.code, json.message, json.revision, json.leader.term], ["Behind", "why", "7", "2"]);
});

describe("with one node", () => {
  const cluster = sharedCluster();

  test("strings and any Uint8Array go in, and buffers come out", async () => {
    const client = cluster.client();
    const view = new Uint8Array([9, 0, 255, 9]).subarray(1, 3);
    const pending = client.put("ключ🦀", view);
    view.fill(1);
    const { revision } = await pending;
    const { kv, value } = await client.get(new TextEncoder().encode("ключ🦀"));
    assert.deepEqual([value, kv?.modRevision, kv?.version], [Buffer.from([0, 255]), revision, 1n]);
    assert.equal((await client.get("missing")).value, undefined);
  });

  test("a lease ID above 2^53 is exact", async () => {
    const client = cluster.client();
    const id = 2n ** 62n + 1n;
    assert.equal((await client.grantLease(ttlMs, { id })).lease, id);
    await client.put("key", "", { lease: id });
    assert.equal((await client.get("key")).kv?.lease, id);
    assert.ok((await collect(client.leases({ consistency: "linearizable" }))).some(({ lease }) => lease === id));
  });

  test("a wrong argument fails its own request, and no other of the batch", async () => {
    const client = cluster.client();
    const cycle: { then: Operation[] } = { then: [] };
    cycle.then.push(Operation.txn(cycle));
    const first = client.put("first", "1");
    const wrong = [
      client.put("key", untyped(undefined)),
      client.put("key", untyped(7)),
      client.put("\ud800", ""),
      client.put("key", "", { lease: -1n }),
      client.put("key", "", { lease: untyped(2 ** 60) }),
      client.put("key", "", { ttlMs: 0 }),
      client.put("key", "", { timeoutMs: Number.NaN }),
      client.put("key", "", { signal: untyped(new AbortController()) }),
      client.put("key", "", { signal: untyped({ aborted: false }) }),
      client.put("key", "", untyped(AbortSignal.abort())),
      client.put("key", "", untyped(5000)),
      client.withLock("job", untyped({ ttlMs }), untyped(assert.fail)),
      client.txn({ then: [{ deleteRange: untyped({ prefix: "other/" }) }] }),
      client.txn({ then: [Operation.txn({ otherwise: [{ deleteRange: {} }] })] }),
      client.txn({ then: [{ txn: untyped({ if: [Condition.exists("key")], then: [Operation.put("key", "")] }) }] }),
      client.get("key", { consistency: untyped("toString") }),
      client.getMany(untyped("key")),
      client.deleteRange(untyped({})),
      client.deleteRange({ prefix: untyped(undefined) }),
      client.deleteRange({ start: "", end: untyped(undefined) }),
      client.txn(untyped({ if: [Condition.exists("key")], then: [Operation.put("key", "")] })),
      client.txn({
        compare: [Condition.version("key", "equal", untyped(undefined))],
        then: [Operation.put("key", "")],
      }),
      client.txn(cycle),
    ];
    const last = client.put("last", "2");
    await Promise.all([
      ...wrong.map((call, at) =>
        assert.rejects(call, { code: "InvalidArgument", outcome: "notApplied" }, `case ${at}`),
      ),
      assert.rejects(client.put("key", Buffer.allocUnsafe(100 << 20)), { code: "ResourceExhausted" }),
      first,
      last,
    ]);
    assert.equal(await client.count({ prefix: "" }), 2);
  });

  test("the stack of an error leads to the caller", async () => {
    const client = cluster.client();
    async function theCaller(): Promise<void> {
      await client.renewLease(12345n);
    }
    await assert.rejects(theCaller(), { code: "LeaseNotFound", stack: /theCaller/ });
  });

  test("a range reads all pages at the revision of the first", async () => {
    const client = cluster.client();
    const names = ["a", "b", "c", "d", "e"];
    await Promise.all(names.map((name) => client.put(name, Buffer.alloc(400_000))));
    const keysOf = (kvs: { key: Buffer }[]): string => kvs.map(({ key }) => key).join("");
    assert.equal(keysOf(await collect(client.range({ prefix: "" }, { descending: true, limit: 4 }))), "edcb");
    const seen = [];
    for await (const kv of client.range({ start: "a" })) {
      if (seen.push(kv) === 1) await client.delete("e");
    }
    assert.equal(keysOf(seen), "abcde");
  });

  test("a prefix may end with 0xff", async () => {
    const client = cluster.client();
    await Promise.all(["01ff", "01ff00", "02"].map((hex) => client.put(Buffer.from(hex, "hex"), "")));
    assert.equal(await client.count({ prefix: Buffer.from("01ff", "hex") }), 2);
  });

  test("the results of a transaction have its revision", async () => {
    const nested: Txn = { then: [Operation.put("key", "1"), Operation.get("key")] };
    const { revision, results } = await cluster.client().txn({ then: [Operation.txn(nested)] });
    const [put, get] = results[0]?.txn?.results ?? [];
    assert.deepEqual([put?.put?.revision, get?.get?.kv?.value.toString()], [revision, "1"]);
  });

  test("requests share one listener of a signal, and remove it", async () => {
    const client = cluster.client();
    const { signal } = new AbortController();
    const reads = Array.from({ length: 100 }, () => client.get("key", { signal }));
    assert.equal(getEventListeners(signal, "abort").length, 1);
    await Promise.all(reads);
    assert.equal(getEventListeners(signal, "abort").length, 0);
  });

  test("an aborted signal prevents a write, and its reason is the cause", async () => {
    const client = cluster.client();
    const signal = AbortSignal.abort("enough");
    await assert.rejects(client.put("key", "", { signal }), {
      code: "Cancelled",
      outcome: "notApplied",
      cause: "enough",
    });
    assert.equal(await client.count({ key: "key" }), 0);
  });

  test("a watch loses nothing to a timeout or a cancellation, and ends with its loop", async () => {
    const client = cluster.client();
    const watch = await client.watch("key");
    await assert.rejects(watch.next({ timeoutMs: 0 }), { code: "DeadlineExceeded" });
    const controller = new AbortController();
    const waiting = watch.next({ signal: controller.signal });
    controller.abort("enough");
    await assert.rejects(waiting, { code: "Cancelled", cause: "enough" });
    const { revision } = await client.put("key", "1");
    for await (const { events } of watch) {
      assert.deepEqual([events[0]?.kind, events[0]?.kv.modRevision], ["put", revision]);
      break;
    }
    assert.ok(watch.cursor >= revision);
    await assert.rejects(watch.next(), { code: "Closed" });
  });

  test("close ends the loop over a watch, and its signal fails the loop", async () => {
    const client = cluster.client();
    const controller = new AbortController();
    const [closed, aborted] = [await client.watch("key"), await client.watch("key", { signal: controller.signal })];
    const loops = [collect(closed), assert.rejects(collect(aborted), { code: "Cancelled", cause: "enough" })];
    closed.close();
    controller.abort("enough");
    assert.deepEqual((await Promise.all(loops))[0], []);
  });

  test("destroying a stream ends its quiet watch or observer", async () => {
    const client = cluster.client();
    for (const error of [undefined, new Error("gone")]) {
      const [watch, observer] = [await client.watch("key"), client.election("primary").observe()];
      await observer.next();
      for (const source of [watch, observer]) {
        const stream = Readable.from(source).on("error", () => {});
        stream.read();
        await inTime("the end of the stream", new Promise((closed) => stream.on("close", closed).destroy(error)));
      }
      await assert.rejects(watch.next(), { code: "Closed" });
    }
  });

  test("a watch that has ended with an error removes its listener", async () => {
    const client = cluster.closable();
    const { signal } = new AbortController();
    const watch = await client.watch("key", { signal });
    await client.close();
    await assert.rejects(watch.next(), { code: "Closed" });
    assert.equal(getEventListeners(signal, "abort").length, 0);
  });

  test("a cache is read synchronously, inside its namespace", async () => {
    const client = cluster.client();
    await client.put("settings/a", "1");
    await using cache = await client.cache({ prefix: "settings/" });
    const { revision } = await client.put("settings/b", "2");
    await assert.rejects(cache.waitFor(untyped(undefined)), { code: "InvalidArgument" });
    await cache.waitFor(revision);
    assert.equal(cache.get("settings/b")?.value.toString(), "2");
    assert.deepEqual([cache.range().length, cache.get("settings/"), cache.revision >= revision], [2, undefined, true]);
    cache.close();
    assert.deepEqual([cache.state, cache.error?.code, cache.isLoaded], ["ended", "Closed", false]);
    assert.throws(() => cache.get("settings/b"), { code: "Closed" });
  });

  test("await using releases a lock, and the next holder has a greater token", async () => {
    const client = cluster.client();
    const first = await client.lock("job", { ttlMs });
    {
      await using _ = first;
      await assert.rejects(client.lockNow("job"), { code: "Locked" });
      assert.ok((await client.txn({ compare: [first.stillHeld] })).succeeded);
    }
    assert.deepEqual([first.isHeld, first.signal.reason.code], [false, "Closed"]);
    await using second = await client.lock("job", { ttlMs, timeoutMs });
    assert.equal(second.token.compare(first.token), 1);
    assert.ok(!(await client.txn({ compare: [first.stillHeld] })).succeeded);
  });

  test("withLock returns the result or the error of its work, and releases the lock", async () => {
    const client = cluster.client();
    assert.equal(await client.withLock("job", () => 7, { ttlMs }), 7);
    const failing = client.withLock("job", () => Promise.reject(new RangeError("mine")), { ttlMs });
    await assert.rejects(failing, RangeError);
    await client.withLock("job", () => {}, { ttlMs, timeoutMs });
  });

  test("other clients can see the value of a lock", async () => {
    const client = cluster.client();
    await using lock = await client.lockNow("job", { ttlMs, value: "host1" });
    assert.equal((await client.get(lock.stillHeld.key)).value?.toString(), "host1");
  });

  test("a full queue hides no loss, fails no release, and ends no observer", async () => {
    const client = cluster.closable();
    const observer = client.election("observed").observe();
    await observer.next();
    const [revoked, released] = [await client.lock("revoked", { ttlMs }), await client.lock("released", { ttlMs })];
    const cache = await client.cache("idle");
    // These waits never end. They come in batches, so that the last ones take every place that is left.
    let rejected = 0;
    for (let size = 4096; size >= 1; size /= 2) {
      for (const before = rejected; rejected === before; await new Promise(setImmediate)) {
        for (let count = 0; count < size; count++) cache.waitFor(2n ** 62n).catch(() => rejected++);
      }
    }
    await assert.rejects(client.get("key"), { code: "QueueFull", message: /send fewer/ });
    const [elected, lost, other] = [observer.next(), once(revoked.signal, "abort"), cluster.closable()];
    await Promise.all([other.election("observed").campaign("one", { ttlMs }), other.revokeLease(revoked.lease)]);
    await inTime("the loss of the lock", lost);
    await released.release({ timeoutMs });
    assert.equal((await elected).value?.value.toString(), "one");
    await Promise.all([client.close({ timeoutMs: 0 }), other.close()]);
  });

  test("the loss of a lock aborts its signal and fails withLock", async () => {
    const client = cluster.client();
    const work = client.withLock(
      "job",
      async ({ lease, signal }) => {
        await Promise.all([inTime("the loss of the lock", once(signal, "abort")), client.revokeLease(lease)]);
        throw "interrupted";
      },
      { ttlMs },
    );
    await assert.rejects(work, { code: "LeaseNotFound", cause: "interrupted" });
  });

  test("every way of asking shows a loss while the event loop is blocked", async () => {
    const client = cluster.client();
    const lock = await client.lock("job", { ttlMs });
    const { signal } = lock;
    const deleted = client.delete(lock.stillHeld.key);
    await new Promise((submitted) => process.nextTick(submitted));
    for (const deadline = Date.now() + timeoutMs; lock.isHeld;) assert.ok(Date.now() < deadline, "it stays held");
    assert.deepEqual([signal.aborted, lock.state, lock.lossReason], [true, "lost", "keyDeleted"]);
    await deleted;
    await assert.rejects(lock.release(), { code: "LeaseNotFound" });
    await assert.rejects(lock[Symbol.asyncDispose](), { code: "LeaseNotFound", outcome: "unknown" });
  });

  test("an aborted signal fails no release, and loses no result of a run", async () => {
    const client = cluster.client();
    const lock = await client.lock("job", { ttlMs });
    await lock.release({ signal: lock.signal, timeoutMs });
    assert.equal(await client.count({ prefix: "job" }), 0);
    const scheduled = new Date();
    const run = await client.once("report", scheduled, { ttlMs });
    assert.ok(run.won);
    await run.finish({ signal: AbortSignal.abort(), timeoutMs });
    assert.equal((await client.once("report", scheduled)).record.status, "succeeded");
  });

  test("a loop over the states of a registration ends with its iterator, its signal or its client", async () => {
    const client = cluster.closable();
    const registration = await client.register("a", "one", { ttlMs });
    const stop = new AbortController();
    const [left, closed] = [registration.states(), registration.states()];
    const aborted = registration.states({ signal: stop.signal });
    for (const states of [left, aborted, closed]) assert.equal((await states.next()).value, "registered");
    assert.equal((await Promise.all([left.next(), left.return()]))[0].done, true);
    const waiting = aborted.next();
    stop.abort("enough");
    await assert.rejects(waiting, { code: "Cancelled", cause: "enough" });
    assert.equal(registration.state, "registered");
    await client.close();
    assert.deepEqual(await collect(closed), ["closed"]);
  });

  test("withLease deletes the keys of its lease afterwards", async () => {
    const client = cluster.client();
    await using watch = await client.watch("key", { noPuts: true });
    await client.withLease(ttlMs, ({ id }) => client.put("key", "", { lease: id }));
    assert.equal((await watch.next({ timeoutMs })).events[0]?.kind, "delete");
  });

  test("an observer follows an election", async () => {
    const election = cluster.client().election("primary");
    const observer = election.observe();
    const next = async (): Promise<string | undefined> => (await observer.next()).value?.value.toString();
    assert.equal(await next(), undefined);
    const leadership = await election.campaign("one", { ttlMs });
    assert.equal(await next(), "one");
    await leadership.proclaim("two");
    assert.equal(await next(), "two");
    await leadership.release({ timeoutMs: 60_000 });
    assert.equal(await next(), undefined);
    await observer.return();
  });

  test("close lets requests finish, aborts the signal of a lock and rejects later requests", async () => {
    const client = cluster.closable();
    const lock = await client.lock("job", { ttlMs });
    const [put, aborted] = [client.put("key", ""), inTime("the end of the lock", once(lock.signal, "abort"))];
    await Promise.all([client.close({ timeoutMs: 60_000 }), put, aborted]);
    assert.deepEqual([lock.signal.reason.code, lock.lossReason], ["LeaseNotFound", "clientClosed"]);
    await assert.rejects(client.get("key"), { code: "Closed", outcome: "notApplied" });
  });

  test("closing waits for the scope of `await using`, and then frees its lock", async () => {
    const options = { endpoints: cluster.endpoints(), callTimeoutMs: 60_000 };
    await using client = new Client(options);
    await using other = new Client(options);
    const acquired = await client.lock("scoped", { ttlMs });
    const work = async (): Promise<void> => {
      await using lock = acquired;
      await lock.lost();
      await assert.rejects(other.lockNow("scoped"), { code: "Locked" });
      await client.put("checkpoint", "1");
    };
    await Promise.all([work(), client.close({ timeoutMs: 60_000 })]);
    await other.lockNow("scoped");
  });

  test("a job that closing aborts can be taken over", async () => {
    const options = { endpoints: cluster.endpoints(), callTimeoutMs: 60_000 };
    await using client = new Client(options);
    await using other = new Client(options);
    const run = await client.once("aborted", new Date(1), { ttlMs });
    assert.ok(run.won);
    const work = run.execute(({ signal }) => once(signal, "abort").then(() => signal.throwIfAborted()));
    await Promise.all([assert.rejects(work, { code: "LeaseNotFound" }), client.close({ timeoutMs: 60_000 })]);
    assert.ok((await other.once("aborted", new Date(1), { takeover: true, timeoutMs: 60_000 })).won);
  });

  test("the client reports its cluster", async () => {
    const { promise, info } = logged();
    const [address = ""] = cluster.endpoints();
    await using client = await Client.connect({
      endpoints: [address],
      callTimeoutMs: 60_000,
      logger: { info, warn: info },
    });
    // If the node has responded without naming a leader, the client learns of one later, in the background.
    assert.match(await inTime("the log message", promise), /the leader is node 1/);
    assert.equal((await client.members()).members[0]?.role, "voter");
    // On a busy machine, a node reports now and then that it has no leader.
    const deadline = Date.now() + timeoutMs;
    while ((await client.status(address)).role !== "leader") assert.ok(Date.now() < deadline, "it never leads");
    assert.deepEqual([client.leader?.nodeId, typeof client.leader?.term, client.stats.calls >= 3], [1, "bigint", true]);
  });
});

test("a lock and a watch survive the kill of the leader", async () => {
  await using cluster = await TestCluster.start({ nodes: 3 });
  const client = cluster.client();
  await using watch = await client.watch("key");
  await using lock = await client.lock("job", { ttlMs });
  await client.put("key", "before");
  await cluster.kill(await cluster.leader());
  assert.ok((await client.txn({ compare: [lock.stillHeld], then: [Operation.put("key", "after")] })).succeeded);
  const values = [];
  while (values.length < 2) values.push(...(await watch.next()).events.map(({ kv }) => kv.value.toString()));
  assert.deepEqual([values, lock.isHeld], [["before", "after"], true]);
});

test("a range outlasts a compaction only with throughCompaction", async () => {
  await using cluster = await TestCluster.start();
  const client = cluster.client();
  async function readSlowly(throughCompaction: boolean): Promise<string[]> {
    await Promise.all(["a", "b", "c"].map((key) => client.put(key, "old".padEnd(700_000))));
    const kvs = client.range({ prefix: "" }, { throughCompaction });
    await kvs.next();
    cli(cluster, `compact ${(await client.put("c", "new")).revision}`);
    return (await collect(kvs)).map(({ key, value }) => `${key} ${value.subarray(0, 3)}`);
  }
  await assert.rejects(readSlowly(false), { code: "Compacted" });
  assert.deepEqual(await readSlowly(true), ["b old", "c new"]);
});

test("a cluster that cannot start says why", async () => {
  await assert.rejects(TestCluster.start({ serverArguments: ["--no-such-flag"] }), /--no-such-flag/);
});

/** A log method, and its first message. */
function logged(): { promise: Promise<string>; info: (message: string) => void } {
  let info = (_: string): void => {};
  const promise = new Promise<string>((resolve) => {
    info = resolve;
  });
  return { promise, info };
}

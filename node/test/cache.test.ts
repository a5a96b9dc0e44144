/** A cache reuses what it has decoded. That must never show, except in the time and the memory of a read. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { dirname, join } from "node:path";
import { describe, test } from "node:test";
import { MessageChannel, Worker } from "node:worker_threads";
import { type Cache, type Client, type KeyValue, Operation } from "d-engine";
import { collect, Program, sharedCluster, untyped } from "./support.js";

const timeoutMs = 60_000;
/** A cache keeps the result of a repeated read, so the last of these reads is a hit. */
const REPEATS = 3;

type NativeMethods = Record<"cacheGet" | "cacheRange" | "cacheScan" | "cacheGenerations", () => unknown>;
const native: NativeMethods = require(join(dirname(require.resolve("d-engine")), "native.js")).addon.NativeClient
  .prototype;

/** Each returns the only key, "key", if it exists. */
const READS: ((cache: Cache) => Promise<KeyValue | undefined>)[] = [
  async (cache) => cache.get("key"),
  async (cache) => cache.get(new TextEncoder().encode("key")),
  async (cache) => cache.range()[0],
  async (cache) => cache.range({ prefix: "k" })[0],
  async (cache) => (await collect(cache.scan({ key: "key" })))[0],
];

/** Checks all kinds of read, and leaves their results kept. */
async function assertKey(cache: Cache, expected: KeyValue | undefined): Promise<void> {
  for (let repeat = 0; repeat < REPEATS; repeat++) {
    for (const read of READS) assert.deepEqual(await read(cache), expected);
  }
}

const stored = async (client: Client): Promise<KeyValue | undefined> => (await collect(client.range({ all: true })))[0];

async function assertChangesShow(client: Client): Promise<void> {
  await using cache = await client.cache({ all: true });
  await assertKey(cache, undefined);
  for (const value of ["created", "", "large".repeat(10_000), undefined, "created again"]) {
    const written = await (value === undefined ? client.delete("key") : client.put("key", value, { ttlMs: 600_000 }));
    const expected = await stored(client);
    await cache.waitFor(written.revision, { timeoutMs });
    await assertKey(cache, expected);
  }
}

async function putAll(client: Client, keys: readonly string[], value: string): Promise<void> {
  for (let at = 0; at < keys.length; at += 100) {
    await client.txn({ then: keys.slice(at, at + 100).map((key) => Operation.put(key, value)) });
  }
}

describe("with one node", () => {
  const cluster = sharedCluster();
  const connect = (): Client => cluster.client({ callTimeoutMs: timeoutMs });
  /** A script with a `client` in a namespace of its own, in which `await` works. */
  const script = (body: string): string => `(async () => {
    const { Client } = require(${JSON.stringify(require.resolve("d-engine"))});
    const whole = new Client(${JSON.stringify({ endpoints: cluster.endpoints(), callTimeoutMs: timeoutMs })});
    const client = whole.namespace(require("node:crypto").randomUUID());
    ${body}
  })()`;

  test("an unchanged cache is read without a native call", async (t) => {
    const client = connect();
    await client.put("key", "value");
    await using cache = await client.cache({ all: true });
    const expected = await stored(client);
    const readAll = async (): Promise<void> => {
      await assertKey(cache, expected);
      for (let repeat = 0; repeat < REPEATS; repeat++) assert.equal(cache.get("absent"), undefined);
    };
    await readAll();
    const spies = (["cacheGet", "cacheRange", "cacheScan"] as const).map((name) => t.mock.method(native, name));
    await readAll();
    assert.deepEqual(
      spies.map((spy) => spy.mock.callCount()),
      [0, 0, 0],
    );
  });

  test("reads show each change once it is awaited", () => assertChangesShow(connect()));

  test("reads show each change in a runtime that forbids external buffers", async (t) => {
    t.mock.method(native, "cacheGenerations", () => null);
    await assertChangesShow(connect());
  });

  test("a loop that never yields sees a change", async () => {
    using program = new Program(
      cluster.endpoints(),
      "--eval",
      script(`
        await whole.put("spin", "old");
        const cache = await whole.cache("spin");
        const isOld = () => cache.get("spin").value[0] === "o".charCodeAt(0);
        for (let count = 0; count < 1e5; count++) isOld();
        require("node:fs").writeSync(1, "optimized\\n");
        const end = Date.now() + ${timeoutMs};
        for (let count = 1; isOld(); count++) if (count % 1e6 === 0 && Date.now() > end) process.exit(1);
        console.log("changed");`),
    );
    assert.equal(await program.line(), "optimized");
    await cluster.closable().put("spin", "new", { timeoutMs });
    assert.equal(await program.line(), "changed");
  });

  for (const closed of ["cache", "client"]) {
    test(`kept results end when the ${closed} is closed`, async () => {
      const whole = cluster.closable();
      const client = whole.namespace(`closed ${closed}/`);
      await client.put("key", "value", { timeoutMs });
      const cache = await client.cache({ all: true }, { timeoutMs });
      await assertKey(cache, cache.get("key"));
      await (closed === "cache" ? cache : whole).close();
      for (const read of READS) await assert.rejects(read(cache), { code: "Closed" });
    });
  }

  for (const size of [5, 50_000]) {
    test(`a caller cannot change a value of ${size} bytes that others read`, async () => {
      const client = connect();
      await client.put("key", "v".repeat(size));
      await using cache = await client.cache({ all: true });
      const expected = await stored(client);
      for (const read of READS) {
        for (let repeat = 0; repeat < REPEATS; repeat++) {
          const [spoilt, other] = [await read(cache), await read(cache)];
          assert.ok(spoilt);
          spoilt.key.fill(0);
          spoilt.value.fill(0);
          spoilt.version = 0n;
          cache.range().pop();
          assert.deepEqual(other, expected);
        }
      }
      await assertKey(cache, expected);
    });
  }

  test("a value is aligned, and transferring it empties no other", async () => {
    const client = connect();
    await client.put("key", "value");
    await using cache = await client.cache({ all: true });
    const expected = await stored(client);
    await assertKey(cache, expected);
    const [sent, other] = [cache.get("key"), cache.get("key")];
    assert.ok(sent && other);
    assert.deepEqual([sent.value.byteOffset % 8, other.value.byteOffset % 8], [0, 0]);
    const transfer = () => new MessageChannel().port1.postMessage(sent.value, [sent.value.buffer as ArrayBuffer]);
    assert.throws(transfer, { name: "DataCloneError" });
    assert.deepEqual([other, cache.get("key")], [expected, expected]);
  });

  test("a byte stream cannot detach the memory of a value", async () => {
    const client = connect();
    await client.put("key", "value");
    await using cache = await client.cache({ all: true });
    const expected = await stored(client);
    await assertKey(cache, expected);
    const sent = cache.get("key");
    assert.ok(sent);
    const bytes = sent.value as Buffer<ArrayBuffer>;
    const detach = () => new ReadableStream({ type: "bytes", start: (controller) => controller.enqueue(bytes) });
    assert.throws(detach, TypeError);
    await assertKey(cache, expected);
  });

  test("keys and ranges are identified by their bytes", async () => {
    const client = connect();
    const latin1 = Buffer.from("é", "latin1");
    await Promise.all([client.put("é", "text"), client.put(latin1, "bytes"), client.put("\ufffd", "replacement")]);
    await Promise.all([client.put("a", ""), client.put("b", "")]);
    await using cache = await client.cache({ all: true });
    for (let repeat = 0; repeat < REPEATS; repeat++) {
      const values = ["é", latin1, "\ufffd"].map((key) => String(cache.get(key)?.value));
      assert.deepEqual(values, ["text", "bytes", "replacement"]);
      assert.deepEqual(
        [cache.range({ start: "a", end: "bc" }).length, cache.range({ start: "ab", end: "c" }).length],
        [2, 1],
      );
    }
    latin1.fill("a");
    assert.equal(String(cache.get(latin1)?.key), "a");
    for (const key of ["\ud800", untyped(1), untyped(undefined)]) {
      assert.throws(() => cache.get(key), { code: "InvalidArgument" });
    }
  });

  for (const [what, count, size] of [
    ["many keys", 2500, 1],
    ["large values", 300, 8000],
  ] as const) {
    test(`a scan of ${what} lets the event loop run, and sees one revision`, async () => {
      const client = connect();
      const keys = Array.from({ length: count }, (_, index) => `k${String(index).padStart(4, "0")}`);
      await putAll(client, [...keys, "outside"], "v".repeat(size));
      await using cache = await client.cache({ all: true });
      const expected = await collect(client.range({ prefix: "k" }));
      for (let repeat = 0; repeat < REPEATS; repeat++) {
        const seen: KeyValue[] = [];
        let seenAtTurn: number = count;
        for await (const kv of cache.scan({ prefix: "k" })) {
          if (seen.push(kv) === 1) setImmediate(() => (seenAtTurn = seen.length));
        }
        assert.deepEqual(seen, expected);
        assert.ok(seenAtTurn < count / 2, `the event loop ran only after ${seenAtTurn} keys`);
      }
      const [kept, paged] = [cache.scan({ prefix: "k" }), cache.scan({ start: "k", end: "o" })];
      for (const scan of [kept, paged]) await scan.next();
      await cache.waitFor((await client.deleteRange({ prefix: "k" })).revision, { timeoutMs });
      assert.deepEqual(await collect(cache.scan({ prefix: "k" })), []);
      cache.close();
      for (const scan of [kept, paged]) assert.deepEqual(await collect(scan), expected.slice(1));
    });
  }

  test("a scan that ends early leaves no partial range behind", async () => {
    const client = connect();
    await putAll(
      client,
      Array.from({ length: 1100 }, (_, index) => String(index)),
      "",
    );
    await using cache = await client.cache({ all: true });
    for (let repeat = 0; repeat < REPEATS; repeat++) for await (const _ of cache.scan()) break;
    assert.equal(cache.range().length, 1100);
  });

  test("reads of absent keys and ranges use bounded memory", async () => {
    const [count, size] = [10_000, 1000];
    using program = new Program(
      cluster.endpoints(),
      "--expose-gc",
      "--eval",
      script(`
        const cache = await client.cache({ all: true });
        const used = () => (gc(), process.memoryUsage().heapUsed);
        const before = used();
        for (let index = 0; index < ${count}; index++) {
          // A slice keeps its whole string alive.
          const key = String(index).padEnd(${10 * size}).slice(0, ${size});
          cache.get(key), cache.get(Buffer.from(key)), cache.range({ key });
        }
        console.log(used() - before, cache.state);`),
    );
    const grown = Number.parseInt((await program.line()) ?? "", 10);
    assert.ok(grown < (count * size) / 2, `the heap has grown by ${grown} bytes`);
  });

  test("the generations outlive a closed client, a garbage collection and a worker thread", async () => {
    const body = script(`
      await client.put("key", "value");
      const cache = await client.cache({ all: true });
      for (let repeat = 0; repeat < ${REPEATS}; repeat++) cache.get("key");
      await whole.close();
      globalThis.gc?.();
      const other = new Client(${JSON.stringify({ endpoints: cluster.endpoints(), callTimeoutMs: timeoutMs })});
      for (let count = 0; count < 20; count++) await other.cache("other");
      require("node:assert").throws(() => cache.get("key"), { code: "Closed" });`);
    using program = new Program(cluster.endpoints(), "--expose-gc", "--eval", body);
    assert.deepEqual([await once(new Worker(body, { eval: true }), "exit"), await program.exited], [[0], 0]);
  });
});

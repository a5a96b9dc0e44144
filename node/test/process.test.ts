/** The client and the life of its process: what keeps it alive, worker threads, and the discovery example. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { join } from "node:path";
import { describe, test } from "node:test";
import { Worker } from "node:worker_threads";
import { Client } from "d-engine";
import { Program, sharedCluster } from "./support.js";

/** A script with a `client`, in which `await` works. */
const script = (body: string): string => `(async () => {
  const client = new (require(${JSON.stringify(require.resolve("d-engine"))}).Client)({ callTimeoutMs: 60000, ...globalThis.options });
  ${body}
})()`;

describe("with one node", () => {
  const cluster = sharedCluster();
  const run = (body: string, ...flags: string[]): Program =>
    new Program(cluster.endpoints(), ...flags, "--eval", script(body));
  const connect = (): Client => new Client({ endpoints: cluster.endpoints(), callTimeoutMs: 60_000 });

  test("a pending request keeps the process alive, and an idle client, its logger and its cache do not", async () => {
    using program = run(`
      const logging = new client.constructor({ callTimeoutMs: 60000, logger: { info() {}, warn() {} } });
      globalThis.cache = await logging.cache("idle");
      (await client.watch("idle")).close();
      await client.withLock("idle", () => {}, { ttlMs: 600000 });
      client.put("idle", "").then(() => console.log("written"));`);
    assert.deepEqual([await program.line(), await program.exited], ["written", 0]);
  });

  for (const [what, open, close] of [
    ["an open watch", 'client.watch("alive")', "close"],
    [
      "a watch that has rejected an argument",
      'client.watch("alive").then((watch) => watch.next({ timeoutMs: "soon" }).catch(() => watch))',
      "close",
    ],
    ["a held lock", 'client.lock("alive", { ttlMs: 600000 })', "release"],
    ["a kept lease", "client.keepLease(600000)", "release"],
    ["a registration", 'client.register("registered", "")', "close"],
  ]) {
    test(`${what} keeps the process alive until it ends`, async () => {
      // An unreferenced timer fires only if something else keeps the process alive.
      using program = run(`
        const resource = await ${open};
        setTimeout(async () => { await resource.${close}({ timeoutMs: 60000 }); console.log("ended"); }, 200).unref();`);
      assert.deepEqual([await program.line(), await program.exited], ["ended", 0]);
    });
  }

  test("process.exit works amid requests, in both threads", async () => {
    const busy = 'for (let i = 0; i < 16; i++) (async () => { for (;;) await client.get("exit"); })();';
    const inWorker = script(`${busy} await client.get("exit"); process.exit(5);`);
    using program = run(`${busy}
      await client.lock("exit");
      new (require("node:worker_threads").Worker)(${JSON.stringify(inWorker)}, { eval: true })
        .on("exit", (code) => process.exit(code + 1));`);
    assert.equal(await program.exited, 6);
  });

  /** Starts a worker thread, and waits until it has run `body`. */
  async function worker(body: string): Promise<Worker> {
    const options = `globalThis.options = ${JSON.stringify({ endpoints: cluster.endpoints() })};`;
    const done = 'require("node:worker_threads").parentPort.postMessage("");';
    const thread = new Worker(options + script(body + done), { eval: true });
    await once(thread, "message");
    return thread;
  }

  test("worker threads can be terminated amid requests", async () => {
    await using client = connect();
    for (let round = 0; round < 4; round++) {
      const thread = await worker(`
        await client.watch("busy");
        for (let i = 0; i < 16; i++) (async () => { for (;;) await client.get("busy"); })();
        await client.get("busy");`);
      await thread.terminate();
      await client.put("busy", "");
    }
  });

  test("the locks of a terminated worker thread are released", async () => {
    await using client = connect();
    const thread = await worker(`
      await client.lock("worker", { ttlMs: 600000 });
      await new Promise((entered) => client.withLock("block", () => new Promise(() => entered()), { ttlMs: 600000 }));`);
    await thread.terminate();
    for (const name of ["worker", "block"])
      await client.withLock(name, () => {}, { ttlMs: 600_000, timeoutMs: 120_000 });
  });

  test("an abandoned client is collected", async () => {
    using program = run(
      `let isCollected = false;
      const registry = new FinalizationRegistry(() => { isCollected = true; });
      await (async () => {
        const abandoned = new client.constructor({ callTimeoutMs: 60000 });
        await abandoned.get("key");
        const { NativeClient } = require("./dist/native.js").addon;
        const { stats } = NativeClient.prototype;
        NativeClient.prototype.stats = function () { registry.register(this, ""); return stats.call(this); };
        abandoned.stats;
      })();
      for (const end = Date.now() + 50000; !isCollected && Date.now() < end; ) { await new Promise(setImmediate); gc(); }
      console.log(isCollected, typeof registry);`,
      "--expose-gc",
    );
    assert.equal(await program.line(), "true object");
  });

  test("a watch that is not read does not grow the memory of JavaScript", async () => {
    using program = run(
      `const watch = await client.watch("slow");
      const value = Buffer.alloc(500000);
      for (let i = 0; i < 40; i++) await client.put("slow", value);
      gc();
      const { heapUsed, arrayBuffers } = process.memoryUsage();
      let events = 0;
      for await (const update of watch) if ((events += update.events.length) === 40) break;
      console.log(heapUsed + arrayBuffers < 15e6, events);`,
      "--expose-gc",
    );
    assert.equal(await program.line(), "true 40");
  });

  const shown = join(__dirname, "shown");

  test("the service discovery example shows an instance until it stops", async () => {
    const example = (...args: string[]): Program =>
      new Program(cluster.endpoints(), join(shown, "discovery.mts"), ...args);
    using watcher = example("watch", "api");
    using instance = example("register", "api", "node1", "192.0.2.1:8080");
    assert.equal(await watcher.line(), "+ services/api/node1 192.0.2.1:8080");
    instance.child.kill("SIGINT");
    assert.equal(await watcher.line(), "- services/api/node1");
    watcher.child.kill("SIGINT");
    assert.deepEqual([await instance.exited, await watcher.exited], [0, 0]);
  });
});

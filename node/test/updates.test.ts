/** What the conformance suite cannot show of updates, conditional writes, probes and secrets. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, DELETE, DEngineError, KEEP } from "d-engine";
import { sharedCluster, untyped } from "./support.js";

const cluster = sharedCluster();
const invalid = { code: "InvalidArgument", isRetryable: false, retryAfterMs: undefined };

test("fifty callers update one key", async () => {
  const client = cluster.client();
  await Promise.all(Array.from({ length: 50 }, () => client.update("notes", (kv) => `${kv?.value ?? ""}x`)));
  assert.equal((await client.get("notes")).value?.length, 50);
  assert.equal((await client.update("notes", async (kv) => (kv ? DELETE : KEEP))).changed, true);
  assert.equal((await client.update("notes", async () => DELETE)).changed, false);
});

test("an update that fails writes nothing, and passes its turn on", async () => {
  const client = cluster.client();
  await client.put("key", "old");
  const failure = new Error("planned");
  await assert.rejects(
    client.update("key", () => Promise.reject(failure)),
    (error) => error === failure,
  );
  for (const result of [undefined, null, 7, Symbol("delete")]) {
    await assert.rejects(
      client.update("key", () => untyped(result)),
      invalid,
    );
  }
  await assert.rejects(client.update("key", untyped("new")), invalid);
  const controller = new AbortController();
  const aborting = (): string => {
    controller.abort();
    return "new";
  };
  await assert.rejects(client.update("key", aborting, { signal: controller.signal }), { code: "Cancelled" });
  const { changed, kv } = await client.update("key", () => KEEP);
  assert.deepEqual([changed, `${kv?.value}`], [false, "old"]);
});

test("an update whose client closes meanwhile fails with Closed", async () => {
  const client = cluster.closable();
  const closing = async (): Promise<string> => `${await client.close({ timeoutMs: 0 })}`;
  await assert.rejects(client.update("closing", closing), { code: "Closed", outcome: "notApplied" });
});

test("a condition or a value that is missing is rejected, and changes nothing", async () => {
  const client = cluster.client();
  const { revision, succeeded } = await client.put("key", "", { ifAbsent: true });
  assert.ok(succeeded);
  for (const options of [
    { ifRevision: undefined },
    { ifRevision: null },
    { ifRevision: `${revision}` },
    { ifAbsent: undefined },
    { ifAbsent: false },
    { ifAbsent: true, ifRevision: revision },
    { ifRevision: revision, returnPrevious: true },
  ]) {
    await assert.rejects(client.put("key", "new", untyped(options)), invalid);
    await assert.rejects(client.delete("key", untyped(options)), invalid);
  }
  await assert.rejects(client.put("key", untyped(undefined), { ifRevision: revision }), invalid);
  await assert.rejects(client.compareAndSwap("key", "", untyped(undefined), { ttlMs: 600_000 }), invalid);
  await assert.rejects(client.deleteRange({ key: "key" }, untyped({ ifRevision: revision })), invalid);
  assert.ok((await client.delete("key", { ifRevision: revision })).succeeded);
});

test("a closed client is not ready, and a cancelled probe fails", async () => {
  const client = cluster.closable();
  await assert.rejects(client.readiness({ signal: AbortSignal.abort() }), { code: "Cancelled" });
  await client.close();
  assert.deepEqual(await client.readiness(), { ready: false, reason: "the client was closed" });
});

test("an empty secret is rejected", () => {
  const endpoints = cluster.endpoints();
  for (const options of [{ tlsCaPem: "" }, { tlsCaPem: new Uint8Array() }, { user: "app", passwordFile: "" }]) {
    assert.throws(() => new Client({ endpoints, ...options }), invalid);
  }
});

test("a full queue is retryable", () => {
  assert.ok(new DEngineError("QueueFull", "notApplied", "").isRetryable);
});

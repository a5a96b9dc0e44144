/** What is specific to JavaScript about the history of keys. The conformance suite tests the rest. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "d-engine/testing";
import { cli, collect, sharedCluster, untyped } from "./support.js";

const cluster = sharedCluster();

test("a kept change has a Date, and the begin is known before and after a loop", async () => {
  await using own = await TestCluster.start();
  cli(own, "history keep tenant/ --for 1d");
  const client = own.client({ callTimeoutMs: 60_000 }).namespace("tenant/");
  await client.put("key", "value");
  const history = client.history("key");
  const before = await history.begin();
  const [change, ...older] = await collect(history);
  assert.deepEqual([`${change?.key}`, `${change?.kv?.value}`, change?.author, older], ["key", "value", undefined, []]);
  assert.ok(change?.time instanceof Date && before.time instanceof Date && before.time <= change.time);
  assert.deepEqual(await history.begin(), before);
});

test("a key that looks like a prefix, a missing key and an unknown option are rejected", async () => {
  const client = cluster.client();
  await assert.rejects(collect(client.history("config/")), { code: "InvalidArgument", message: /prefix/ });
  await assert.rejects(collect(client.history(untyped(undefined))), { code: "InvalidArgument" });
  assert.throws(() => client.history("key", untyped({ after: 1n })), { message: /afterRevision/ });
});

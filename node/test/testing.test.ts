/** The test cluster. */

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { TestCluster } from "d-engine/testing";
import { inTime, Program } from "./support.js";

const quiet = { logger: { info() {}, warn() {} } };

test("a test causes a failover", async () => {
  await using cluster = await TestCluster.start({ nodes: 3, clientOptions: quiet });
  const client = cluster.client();
  const first = await cluster.leader();
  await cluster.pause(first);
  const second = await cluster.leader();
  assert.notEqual(second, first);

  await cluster.kill(second);
  const { ready, reason } = await client.readiness();
  assert.deepEqual([ready, reason === ""], [false, false]);

  await cluster.resume(first);
  await cluster.restart(second);
  await client.put("key", "");
  await cluster.pause(first);
});

test("a node keeps its data however it ends", async () => {
  await using cluster = await TestCluster.start({ clientOptions: quiet });
  await cluster.client().put("key", "value");
  await cluster.pause(0);
  await cluster.stop(0);
  await cluster.stop(0);
  await assert.rejects(cluster.leader(), /all nodes are stopped or paused/);
  await assert.rejects(cluster.pause(0), { code: "InvalidArgument" });
  await assert.rejects(cluster.client().get("key", { timeoutMs: 100 }), { isRetryable: true });

  await cluster.restart(0);
  await cluster.leader();
  await Promise.all([cluster.restart(0), cluster.restart(0)]);
  assert.equal((await cluster.client().get("key")).value?.toString(), "value");
  for (const method of ["kill", "stop", "pause", "resume", "restart"] as const) {
    await assert.rejects(cluster[method](1), { code: "InvalidArgument" });
  }
  await cluster.close();
  await assert.rejects(cluster.restart(0), { code: "Closed" });
});

test("a rejected setting fails the start with the log", async () => {
  const settings = { "raft.election.election_timeout_max": "soon" };
  await assert.rejects(TestCluster.start({ settings }), /a node has exited\n.*soon/s);
});

test("a paused node and its data end with a killed test process", async (t) => {
  const directory = mkdtempSync(join(tmpdir(), "d-engine-killed-"));
  t.after(() => rmSync(directory, { recursive: true }));
  const script = `
    process.env.TMPDIR = ${JSON.stringify(directory)};
    require("d-engine/testing").TestCluster.start().then(async (cluster) => {
      await cluster.pause(0);
      process.kill(process.pid, "SIGKILL");
    });`;
  using program = new Program([], "--eval", script);
  assert.equal(await inTime("the end of the program", program.exited), "SIGKILL");
  // The directory is deleted only after the node has exited.
  for (const deadline = Date.now() + 60_000; readdirSync(directory).length > 0; await setTimeout(10)) {
    assert.ok(Date.now() < deadline, "the data of the cluster is still there");
  }
});

test("a cluster that is left open does not keep the test process alive", async () => {
  const script = `
    require("d-engine/testing").TestCluster.start().then(async (cluster) => {
      await Promise.all([cluster.pause(0), cluster.restart(0)]);
      process.exitCode = 7;
    });`;
  using program = new Program([], "--eval", script);
  assert.equal(await inTime("the end of the program", program.exited), 7);
});

test("a binary that is missing or too old gets an error that says so", async (t) => {
  const [directory, environment] = [mkdtempSync(join(tmpdir(), "d-engine-old-")), process.env];
  t.after(() => {
    process.env = environment;
    rmSync(directory, { recursive: true });
  });
  const program = join(directory, "d-engine");
  process.env = { ...environment, D_ENGINE_PROGRAM: program };
  await assert.rejects(TestCluster.start(), /D_ENGINE_PROGRAM set\?/);
  writeFileSync(program, "#!/bin/sh\necho 'unrecognized subcommand' >&2\nexit 2\n", { mode: 0o755 });
  await assert.rejects(TestCluster.start(), /0\.10\.0 or later.*unrecognized subcommand/s);
});

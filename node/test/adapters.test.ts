/** The adapters in one process. tests/external/adapters has them in several, with faults. */

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { OnceCoordinator } from "d-engine/node-cron";
import { RateLimiterDEngine } from "d-engine/rate-limiter-flexible";
import { TestCluster } from "d-engine/testing";
import { schedule, type TaskContext } from "node-cron";
import { RateLimiterMemory, RateLimiterRes } from "rate-limiter-flexible";
import { inTime, sharedCluster } from "./support.js";

const cluster = sharedCluster();
const DAY = 86_400;
const quiet = (): void => {};
const logger = { info: quiet, warn: quiet, error: quiet, debug: quiet };

test("the rate limiter decides as the library's own does", async () => {
  const steps: ((limiter: RateLimiterMemory | RateLimiterDEngine) => Promise<unknown>)[] = [
    (limiter) => limiter.get("a"),
    (limiter) => limiter.consume("a"),
    (limiter) => limiter.penalty("a", 2),
    (limiter) => limiter.reward("a"),
    (limiter) => limiter.consume("a", 2),
    (limiter) => limiter.get("a"),
    (limiter) => limiter.delete("a"),
    (limiter) => limiter.delete("a"),
    (limiter) => limiter.consume("a", 1, { customDuration: 3 * DAY }),
    (limiter) => limiter.block("a", 0).then(() => limiter.consume("a")),
    (limiter) => limiter.set("a", 1, 4 * DAY).then(() => limiter.consume("a")),
  ];
  const inDays = (result: unknown): unknown =>
    result instanceof RateLimiterRes
      ? { ...result.toJSON(), msBeforeNext: Math.round(result.msBeforeNext / DAY / 1000) || result.msBeforeNext }
      : result;
  // Unlike the library's stores, its limiter in memory counts the start of a block as the first request of a window.
  const rejection = (reason: unknown): unknown => ({ ...(inDays(reason) as object), isFirstInDuration: "rejected" });
  const outcome = (result: Promise<unknown>): Promise<unknown> => result.then(inDays, rejection);
  for (const duration of [DAY, 0]) {
    const options = { points: 3, duration, blockDuration: 2 * DAY };
    const ours = new RateLimiterDEngine({ ...options, storeClient: cluster.client() });
    const theirs = new RateLimiterMemory(options);
    for (const step of steps) assert.deepEqual(await outcome(step(ours)), await outcome(step(theirs)), String(step));
  }
});

test("a window ends although requests continue", { timeout: 60_000 }, async () => {
  const limiter = new RateLimiterDEngine({ storeClient: cluster.client(), points: 1e9, duration: 0.1 });
  await limiter.consume("a");
  while (!(await limiter.consume("a")).isFirstInDuration);
});

test("the rate limiter rejects what a counter cannot hold", async () => {
  const limiter = new RateLimiterDEngine({ storeClient: cluster.client(), points: 1, duration: 1 });
  await assert.rejects(limiter.set("a", 0.5, 1), { code: "InvalidArgument" });
  await assert.rejects(limiter.consume("a", 1, { customDuration: 0.01 }), { code: "InvalidArgument" });
});

test("a block of twenty years lasts a year, and a very short one 0.1 seconds", async () => {
  const options = { storeClient: cluster.client(), points: 0, duration: DAY };
  const limiter = new RateLimiterDEngine({ ...options, blockDuration: 20 * 365 * DAY });
  await assert.rejects(limiter.consume("a"), { msBeforeNext: 365 * DAY * 1000 });
  await assert.rejects(new RateLimiterDEngine({ ...options, blockDuration: 0.01 }).consume("b"), RateLimiterRes);
});

test("the insurance decides for a window that is too short", async () => {
  const options = { points: 2, duration: 0.05 };
  const insuranceLimiter = new RateLimiterMemory(options);
  const limiter = new RateLimiterDEngine({ ...options, storeClient: cluster.client(), insuranceLimiter });
  assert.equal((await limiter.consume("a")).remainingPoints, 1);
});

test("the rate limiter fails at once until the cluster is back", { timeout: 120_000 }, async (t) => {
  const own = await TestCluster.start();
  t.after(() => own.close());
  const limiter = new RateLimiterDEngine({ storeClient: own.client({ callTimeoutMs: 500 }), points: 9, duration: 1 });
  await own.kill(0);
  await assert.rejects(limiter.consume("a"));
  await assert.rejects(limiter.consume("a"), /has not responded since/);
  await own.restart(0);
  while (await limiter.get("a").catch(() => true)) await pause(10);
});

// node-cron reports the first signal, and ignores the second.
for (const signal of ["SIGKILL", "SIGTERM"]) {
  test(`${signal} to a background task of node-cron ends its run`, async (t) => {
    process.env.TASK_SIGNAL = signal;
    const client = cluster.client();
    let runCoordinator: OnceCoordinator | undefined;
    const warning = new Promise<string>((warn) => {
      runCoordinator = new OnceCoordinator(client, { overlap: true, logger: { warn } });
      const options = { name: "job", distributed: true, noOverlap: true, startTimeout: 60_000, runCoordinator, logger };
      const task = schedule("* * * * * *", `${__dirname}/background-task.js`, options);
      // node-cron would send the command to the dead process.
      t.after(() => Object.assign(task, { forkProcess: undefined }).destroy());
    });
    await inTime("a warning", warning);
    assert.ok((await client.once("job", new Date(1), { manual: true, timeoutMs: 60_000 })).won);

    const replacement = schedule("0 0 29 2 *", quiet, { name: "job" });
    t.after(() => replacement.destroy());
    assert.ok(await runCoordinator?.shouldRun(`job:${new Date(Date.now() + 1000).toISOString()}`, 600_000));
  });
}

test("a task of node-cron overlaps, or is skipped with a warning", async () => {
  for (const noOverlap of [false, true]) {
    const warnings = new EventEmitter();
    const client = cluster.client({ logger: { info: quiet, warn: (text) => warnings.emit("warning", text) } });
    await client.once("long", new Date(1), { ttlMs: 600_000 });
    const warned = once(warnings, "warning");
    const runCoordinator = new OnceCoordinator(client, { overlap: true, logger: { warn: assert.fail } });
    const task = schedule("0 0 29 2 *", quiet, { name: "long", distributed: true, noOverlap, runCoordinator });
    const won = await runCoordinator.shouldRun("long:2020-01-01T00:00:00.000Z", 600_000).finally(() => task.destroy());
    assert.equal(won, !noOverlap);
    if (noOverlap) assert.match((await inTime("a warning", warned))[0], /long/);
  }
});

test("a task of node-cron sees its run, and its failure is recorded", async () => {
  const client = cluster.client();
  const runCoordinator = new OnceCoordinator(client);
  const fail = (context: TaskContext): never => {
    throw new Error(`attempt ${runCoordinator.runOf(context)?.record.attempt}`);
  };
  const options = { name: "a:b", distributed: true, noOverlap: true, maxExecutions: 1, runCoordinator, logger };
  const task = schedule("* * * * * *", fail, { ...options, timezone: "Asia/Kolkata" });
  const { date } = await inTime("a run", new Promise<TaskContext>((resolve) => task.on("execution:failed", resolve)));
  // A takeover waits for the end of the run.
  const { record } = await client.once("a:b", date, { takeover: true });
  assert.equal(record.status, "failed");
  assert.match(record.error ?? "", /attempt 1/);
});

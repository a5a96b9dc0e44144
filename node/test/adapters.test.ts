/** The adapters in one process. tests/adapters has them in several, with faults. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { OnceCoordinator } from "d-engine/node-cron";
import { RateLimiterDEngine } from "d-engine/rate-limiter-flexible";
import { schedule, type TaskContext } from "node-cron";
import { RateLimiterMemory, RateLimiterRes } from "rate-limiter-flexible";
import { inTime, sharedCluster } from "./support.js";

const cluster = sharedCluster();
const DAY = 86_400;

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

test("a task of node-cron sees its run, and its failure is recorded", async () => {
  const client = cluster.client();
  const runCoordinator = new OnceCoordinator(client);
  const quiet = (): void => {};
  const logger = { info: quiet, warn: quiet, error: quiet, debug: quiet };
  const fail = (context: TaskContext): never => {
    throw new Error(`attempt ${runCoordinator.runOf(context)?.record.attempt}`);
  };
  const options = { name: "a:b", distributed: true, noOverlap: true, maxExecutions: 1, runCoordinator, logger };
  const task = schedule("* * * * * *", fail, { ...options, timezone: "Asia/Kolkata" });
  task.on("execution:failed", runCoordinator.recordFailure);
  const { date } = await inTime("a run", new Promise<TaskContext>((resolve) => task.on("execution:failed", resolve)));
  // A takeover waits for the end of the run.
  const { record } = await client.once("a:b", date, { takeover: true });
  assert.equal(record.status, "failed");
  assert.match(record.error ?? "", /attempt 1/);
});

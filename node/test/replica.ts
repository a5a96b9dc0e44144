/** A replica of an application with node-cron or rate-limiter-flexible, for tests/adapters. */

import { createInterface } from "node:readline";
import { Client } from "d-engine";
import { OnceCoordinator } from "d-engine/node-cron";
import { RateLimiterDEngine } from "d-engine/rate-limiter-flexible";
import { schedule, setRunCoordinator, type TaskContext } from "node-cron";

const client = new Client({ callTimeoutMs: 60_000 });
const lines = createInterface(process.stdin)[Symbol.asyncIterator]();

async function job({ date }: TaskContext): Promise<void> {
  console.log(`run ${date.getTime() / 1000}`);
  await lines.next();
}

async function limit(): Promise<void> {
  const limiter = new RateLimiterDEngine({ storeClient: client, points: 275, duration: 3600 });
  for await (const _ of lines) {
    const results = await Promise.allSettled(Array.from({ length: 50 }, () => limiter.consume("alice")));
    const rejections = results.flatMap((result) => (result.status === "rejected" ? [result.reason] : []));
    console.log(String(rejections.find((reason) => reason instanceof Error) ?? 50 - rejections.length));
  }
}

if (process.argv[2] === "cron") {
  setRunCoordinator(new OnceCoordinator(client));
  const options = { name: "node-cron", distributed: true, distributedLease: 4000, missedExecutionTolerance: 5000 };
  schedule("*/10 * * * * *", job, options);
  console.log(`ready ${Date.now() / 1000}`);
} else {
  void limit();
}

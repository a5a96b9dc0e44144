/** A replica of an application with node-cron or rate-limiter-flexible, for tests/external/adapters. */

import { createInterface } from "node:readline";
import { Client } from "d-engine";
import { OnceCoordinator } from "d-engine/node-cron";
import { RateLimiterDEngine } from "d-engine/rate-limiter-flexible";
import { schedule, setRunCoordinator } from "node-cron";

const lines = createInterface(process.stdin)[Symbol.asyncIterator]();

async function cron(distributed: boolean): Promise<void> {
  setRunCoordinator(new OnceCoordinator(new Client()));
  const period = Number(process.env.JOB_PERIOD);
  const timing = { distributedLease: period * 333, missedExecutionTolerance: period * 500 };
  console.log("loaded");
  await lines.next();
  for (let job = 0; job < 6; job++) {
    const work = async (): Promise<void> => {
      console.log(`run ${job} ${Date.now() / 1000}`);
      if (job === 0) await lines.next();
    };
    schedule(`*/${period} * * * * *`, work, { name: `node-cron/${job}`, distributed, ...timing });
  }
  console.log(`ready ${Date.now() / 1000}`);
}

async function limit(): Promise<void> {
  const limiter = new RateLimiterDEngine({
    storeClient: new Client({ callTimeoutMs: 60_000 }),
    points: 275,
    duration: 3600,
  });
  for await (const _ of lines) {
    const results = await Promise.allSettled(Array.from({ length: 50 }, () => limiter.consume("alice")));
    const rejections = results.flatMap((result) => (result.status === "rejected" ? [result.reason] : []));
    console.log(String(rejections.find((reason) => reason instanceof Error) ?? 50 - rejections.length));
  }
}

void (process.argv[2] === "cron" ? cron(process.argv[3] !== "stock") : limit());

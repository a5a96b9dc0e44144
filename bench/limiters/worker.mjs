// A worker of compare.py with rate-limiter-flexible.

import { once } from "node:events";
import { Client } from "d-engine";
import { RateLimiterDEngine } from "d-engine/rate-limiter-flexible";
import Redis from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";

const uri = process.argv[2];
const { seconds, inFlight, limit, perKey } = JSON.parse(process.argv[3]);
const [scheme, endpoints] = uri.split("://");
const options = { points: limit, duration: 3600 };
const limiter =
  scheme === "redis"
    ? new RateLimiterRedis({ ...options, storeClient: new Redis(uri).on("error", () => {}) })
    : new RateLimiterDEngine({ ...options, storeClient: new Client({ endpoints: endpoints.split(",") }) });

await limiter.consume("connect");
console.log("ready");
await once(process.stdin, "data");
const until = performance.now() + seconds * 1000;
const outcomes = [];

async function decide() {
  while (performance.now() < until) {
    const index = outcomes.push("+") - 1;
    await limiter.consume(Math.floor(index / perKey)).catch((reason) => {
      outcomes[index] = reason instanceof Error ? "!" : "-";
    });
  }
}

await Promise.all(Array.from({ length: inFlight }, decide));
process.stdout.write(outcomes.join(""), () => process.exit());

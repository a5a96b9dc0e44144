// The workers' side of the protocol in ../README.md.

import assert from "node:assert/strict";
import { createInterface } from "node:readline";

export const SHORT_TTL_SECONDS = 10;
export const LONG_TTL_SECONDS = 60;

export interface Request {
  feature: string;
  key: string;
  count: number;
  bytes: number;
  revision: bigint;
  callers: number;
  clients: number;
  seconds: number;
}

export type Step = () => unknown;

/** Returns a caller's step, or `undefined` if the library lacks the feature. */
export type Prepare = (request: Request, caller: number) => Promise<Step | undefined>;

/** The key with that number below the prefix. */
export function child({ key }: Request, number: number): string {
  return key + String(number).padStart(7, "0");
}

/** The keys below the prefix, in a scattered order. */
export function children(request: Request): string[] {
  return Array.from({ length: request.count }, (_, i) => child(request, (i * 7919) % request.count));
}

/** Storing an entry keeps the compiler from removing its read or its allocation. */
const last: { entry: unknown } = { entry: undefined };

/** Visits each entry, and returns their number. */
export function scan(entries: Iterable<unknown>): number {
  let count = 0;
  for (last.entry of entries) count++;
  return count;
}

/** Returns the step that reads each key from a cache. */
export function readEach(request: Request, get: (key: string) => unknown): Step {
  const keys = children(request);
  return () => {
    for (const key of keys) {
      last.entry = get(key);
      if (last.entry === undefined) assert.fail(`the cache lacks ${key}`);
    }
  };
}

function parse(line: string): Request {
  const [feature = "", key = "", ...numbers] = line.split(" ");
  const [count = 0, bytes = 0, revision = 0, callers = 0, clients = 0, seconds = 0] = numbers.map(Number);
  return { feature, key, count, bytes, revision: BigInt(revision), callers, clients, seconds };
}

async function repeat(step: Step, end: number): Promise<number> {
  let count = 0;
  for (; count === 0 || performance.now() < end; count++) await step();
  return count;
}

export async function serve(connect: (address: string) => Prepare): Promise<void> {
  const clients: Prepare[] = [];
  const lines = createInterface({ input: process.stdin })[Symbol.asyncIterator]();
  for (let line = await lines.next(); !line.done; line = await lines.next()) {
    const request = parse(line.value);
    while (clients.length < request.clients) clients.push(connect(process.argv[2] ?? ""));
    const steps: Step[] = [];
    for (let caller = 0; caller < request.callers; caller++) {
      const step = await clients[caller % request.clients]?.(request, caller);
      if (step) steps.push(step);
    }
    console.log(steps.length > 0 ? "ready" : "unsupported");
    if (steps.length === 0) continue;
    await lines.next();
    const began = performance.now();
    const counts = await Promise.all(steps.map((step) => repeat(step, began + request.seconds * 1000)));
    console.log(`${counts.reduce((sum, count) => sum + count)} ${(performance.now() - began) / 1000}`);
  }
  process.exit();
}

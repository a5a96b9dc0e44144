/** What the tests share. */

import { type ChildProcessByStdio, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import type { Readable } from "node:stream";
import { after, before } from "node:test";
import type { Client, ClientOptions } from "d-engine";
import { TestCluster } from "d-engine/testing";

interface SharedCluster {
  endpoints(): readonly string[];
  /** A new namespace of a new client. */
  client(options?: ClientOptions): Client;
  /** A new client that a test can close, without a namespace. */
  closable(): Client;
}

/** Lets a test pass what a JavaScript program can. */
export const untyped = (value: unknown): never => value as never;

/** Runs one node for the tests of a file. */
export function sharedCluster(): SharedCluster {
  let cluster: TestCluster;
  let namespaces = 0;
  before(async () => {
    cluster = await TestCluster.start();
  });
  after(() => cluster.close());
  return {
    endpoints: () => cluster.endpoints,
    client: (options) => cluster.client(options).namespace(`${++namespaces}/`),
    closable: () => cluster.client(),
  };
}

/** Runs a command of the CLI. Every password is "sesame". */
export function cli(cluster: TestCluster, command: string, user?: string): void {
  const env = { ...process.env, D_ENGINE_USER: user && `${user}:sesame` };
  const args = ["--endpoints", cluster.endpoints.join(), "--timeout", "60s", ...command.split(" ")];
  const directory = mkdtempSync(join(tmpdir(), "d-engine-cli-"));
  try {
    writeFileSync(join(directory, "password"), "sesame\n");
    execFileSync(process.env.D_ENGINE_PROGRAM || "d-engine", args, { cwd: directory, env, stdio: "pipe" });
  } finally {
    rmSync(directory, { recursive: true });
  }
}

/**
 * Waits for an event that does not itself keep the process alive, such as a log message or the abort of a signal. It
 * fails after a minute. The timer of `AbortSignal.timeout` would let the process exit before then.
 */
export async function inTime<T>(what: string, event: Promise<T>): Promise<T> {
  let timer: NodeJS.Timeout | undefined;
  const deadline = new Promise<never>((_, reject) => {
    timer = setTimeout(reject, 60_000, new Error(`timed out waiting for ${what}`));
  });
  try {
    return await Promise.race([event, deadline]);
  } finally {
    clearTimeout(timer);
  }
}

export async function collect<T>(items: AsyncIterable<T>): Promise<T[]> {
  const all = [];
  for await (const item of items) all.push(item);
  return all;
}

/** Another Node.js process, in which `require("d-engine")` works and clients connect to `endpoints`. */
export class Program implements Disposable {
  readonly child: ChildProcessByStdio<null, Readable, null>;
  /** The exit code, or the signal that ended the process. */
  readonly exited: Promise<unknown>;
  readonly #lines: AsyncIterator<string>;

  constructor(endpoints: readonly string[], ...args: string[]) {
    // With the runner's variable, a program that uses node:test would report in a binary format.
    const env = { ...process.env, D_ENGINE_ENDPOINTS: endpoints.join(), NODE_TEST_CONTEXT: undefined };
    this.child = spawn(process.execPath, args, { cwd: __dirname, env, stdio: ["ignore", "pipe", "inherit"] });
    this.exited = once(this.child, "exit").then(([code, signal]) => code ?? signal);
    this.#lines = createInterface({ input: this.child.stdout })[Symbol.asyncIterator]();
  }

  /** The next line of its output, or `undefined` at the end. */
  async line(): Promise<string | undefined> {
    return (await this.#lines.next()).value;
  }

  [Symbol.dispose](): void {
    this.child.kill("SIGKILL");
  }
}

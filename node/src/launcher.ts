/** The process `d-engine test-cluster`, which runs the nodes of a test cluster. docs/internals/clients.md has its protocol. */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { rm } from "node:fs/promises";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { DEngineError } from "./error.js";

/** It keeps the test process alive only while that waits for it. */
export class Launcher {
  readonly #directory = mkdtempSync(join(tmpdir(), "d-engine-testing-"));
  readonly #child: ChildProcessWithoutNullStreams;
  /** The output. Reads are answered in the order in which they were made, like commands. */
  readonly #lines: NodeJS.AsyncIterator<string>;
  readonly #exited: Promise<unknown>;
  #waits = 0;

  constructor(program: string, args: readonly string[]) {
    try {
      this.#child = spawn(program, ["test-cluster", `--directory=${this.#directory}`, ...args]);
    } catch (error) {
      rmSync(this.#directory, { recursive: true });
      throw error;
    }
    this.#lines = createInterface({ input: this.#child.stdout })[Symbol.asyncIterator]();
    this.#exited = new Promise((resolve) => this.#child.once("close", resolve));
    // A write fails once the process has ended, which the next read shows.
    this.#child.stdin.on("error", () => {});
  }

  /** Waits until every node is ready, and returns the endpoints. Call it once, right after the constructor. */
  async ready(): Promise<string[]> {
    await once(this.#child, "spawn");
    const errors = text(this.#child.stderr);
    const first = (await this.#line()) ?? "";
    const [word, , endpoints] = first.split(" ");
    if (word === "ready" && endpoints !== undefined) return endpoints.split(",");
    this.#child.stdin.end();
    const rest: string[] = [];
    for (let line = await this.#line(); line !== undefined; line = await this.#line()) rest.push(line);
    if (first === "failed") throw new Error(rest.join("\n"));
    const printed = [first, ...rest, await this.#whileAlive(errors)].join("\n").trim();
    throw new Error(
      `${this.#child.spawnfile} did not start a test cluster, which needs d-engine 0.10.0 or later. It printed:\n${printed}`,
    );
  }

  /** Runs a command, and returns the state of each node afterwards, or `undefined` if the process has ended. */
  async send(command: string): Promise<string[] | undefined> {
    this.#child.stdin.write(`${command}\n`);
    const response = await this.#line();
    if (response === undefined) return undefined;
    const [word, ...rest] = response.split(" ");
    if (word !== "ok") throw new DEngineError("Unavailable", "notApplied", rest.join(" "));
    return rest;
  }

  log(node: number): string {
    return readFileSync(join(this.#directory, `node-${node + 1}.log`), "utf8");
  }

  /** Ends the nodes and deletes their data, without waiting for a command in progress. */
  async close(): Promise<void> {
    this.#child.stdin.write("close\n");
    await this.#whileAlive(this.#exited);
    await rm(this.#directory, { recursive: true, force: true });
  }

  /** `undefined` at the end of the output. */
  async #line(): Promise<string | undefined> {
    return (await this.#whileAlive(this.#lines.next())).value;
  }

  /** Keeps the test process alive until `event`. */
  async #whileAlive<T>(event: Promise<T>): Promise<T> {
    if (this.#waits++ === 0) for (const handle of this.#handles()) handle.ref();
    try {
      return await event;
    } finally {
      if (--this.#waits === 0) for (const handle of this.#handles()) handle.unref();
    }
  }

  #handles(): { ref(): void; unref(): void }[] {
    const pipes = this.#child.stdio as readonly unknown[] as Socket[];
    return [this.#child, ...pipes.filter((pipe) => !pipe.destroyed)];
  }
}

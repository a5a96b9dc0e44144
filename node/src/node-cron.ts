/** A run coordinator for node-cron. It imports only types of that package. */

import type { RunCoordinator, TaskContext } from "node-cron";
import type { Client } from "./client.js";
import { invalid } from "./error.js";
import type { JobRun, OnceOptions } from "./once.js";

/** node-cron's key: the name of the task, a colon and the scheduled time. */
const KEY = /^(.+):(\d{4}-\d\d-\d\dT[\d:.]+Z)$/s;

/**
 * Runs each scheduled time of a task with `distributed: true` on only one replica, at most once. The task's name is the
 * name of the job, and its `distributedLease` is the TTL of a run, which is renewed while the process lives.
 */
export class OnceCoordinator implements RunCoordinator {
  readonly #client: Client;
  readonly #options: OnceOptions;
  readonly #running = new Map<string, { readonly run: JobRun; error?: unknown }>();

  /** The options are those of `Client.once`, for every task. */
  constructor(client: Client, options: Omit<OnceOptions, "ttlMs"> = {}) {
    this.#client = client;
    this.#options = options;
  }

  /** Claims a scheduled time. If this rejects, as in an outage, node-cron logs the error and skips the run. */
  async shouldRun(key: string, ttlMs: number): Promise<boolean> {
    const [, name, time] = KEY.exec(key) ?? [];
    if (name === undefined || time === undefined) throw invalid("the key", "a name, a colon and an ISO 8601 time", key);
    const run = await this.#client.once(name, new Date(time), { ttlMs, ...this.#options });
    if (run.won) this.#running.set(key, { run });
    return run.won;
  }

  /** Records the end of a run. It rejects with `LeaseNotFound` if the run was lost. */
  async onComplete(key: string): Promise<void> {
    const running = this.#running.get(key);
    this.#running.delete(key);
    await running?.run.finish(running.error);
  }

  /** The run of a task that is executing in this process, with its fencing token. `task.execute()` has no run. */
  runOf(context: TaskContext): JobRun | undefined {
    return this.#running.get(keyOf(context))?.run;
  }

  /**
   * A listener for a task's `execution:failed`. node-cron does not tell a coordinator how a run ended, so without this
   * listener a run that threw is recorded as succeeded.
   */
  readonly recordFailure = (context: TaskContext): void => {
    const running = this.#running.get(keyOf(context));
    if (running !== undefined) running.error = context.execution?.error ?? "the task failed";
  };
}

function keyOf({ task, date }: TaskContext): string {
  return `${task?.name}:${date.toISOString()}`;
}

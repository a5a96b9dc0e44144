/**
 * A run coordinator for node-cron.
 *
 * node-cron tells a coordinator only a task's name and time, and does not call `onComplete` if the process of a
 * background task dies. So the coordinator looks the task up, and follows its events.
 */

import type { ChildProcess } from "node:child_process";
import { setTimeout as pause } from "node:timers/promises";
import type { RunCoordinator, ScheduledTask, TaskContext } from "node-cron";
import type { Client } from "./client.js";
import { invalid } from "./error.js";
import { checked } from "./names.js";
import type { JobRun, OnceOptions } from "./once.js";
import type { Logger } from "./options.js";

/** node-cron's key: the name of the task, a colon and the scheduled time. */
const KEY = /^(.+):(\d{4}-\d\d-\d\dT[\d:.]+Z)$/s;
/** A claim is never cut short within this time, in which it outlasts a failover. */
const FAILOVER_MS = 5000;
/** The process of a background task waits five seconds for the result of `shouldRun`. */
const REPLY_MS = 4000;

/** A task with the properties that node-cron does not declare. */
interface Task extends ScheduledTask {
  readonly forkProcess?: ChildProcess;
  readonly options?: { readonly noOverlap?: boolean };
  readonly runner?: { readonly noOverlap?: boolean };
}

interface Running {
  readonly run: JobRun;
  readonly task: Task | undefined;
  execution?: TaskContext["execution"];
  error?: unknown;
}

/** The options of `Client.once`, for every task, and those of the coordinator. A task's `noOverlap` overrides `overlap`. */
export interface CoordinatorOptions extends Omit<OnceOptions, "ttlMs"> {
  /** Gets a warning for each run that is delayed or abandoned. The client logs skipped runs. Default: `console`. */
  readonly logger?: Pick<Logger, "warn"> | undefined;
  /** node-cron's `getTasks`. Pass it if this package cannot import the application's copy of node-cron. */
  readonly getTasks?: (() => Map<string, ScheduledTask>) | undefined;
}

/**
 * Runs each scheduled time of a task with `distributed: true` on only one replica, at most once. The task's name is the
 * name of the job, and its `distributedLease` is the TTL of a run, which is renewed while the task's process lives.
 */
export class OnceCoordinator implements RunCoordinator {
  readonly #client: Client;
  readonly #options: OnceOptions;
  readonly #logger: Pick<Logger, "warn">;
  readonly #registries: Promise<Map<string, Task>[]>;
  readonly #running = new Map<string, Running>();
  readonly #followed = new WeakSet<Task | ChildProcess>();

  constructor(client: Client, all: CoordinatorOptions = {}) {
    const { logger = console, getTasks, ...options } = checked(all, "OnceCoordinator");
    this.#client = client;
    this.#options = options;
    this.#logger = logger;
    this.#registries = getTasks === undefined ? registries() : Promise.resolve([getTasks()]);
  }

  /** Claims a scheduled time, and retries in an outage until the next one is due. If this rejects, the run is skipped. */
  async shouldRun(key: string, ttlMs: number): Promise<boolean> {
    const [, name, time] = KEY.exec(key) ?? [];
    if (name === undefined || time === undefined) throw invalid("the key", "a name, a colon and an ISO 8601 time", key);
    const tasks = (await this.#registries).flatMap((all) => [...all.values()].filter((task) => task.name === name));
    // A task whose process has died can stay listed as running, so its replacement must come first.
    const task = tasks.reverse().find((task) => task.getStatus() !== "stopped") ?? tasks[0];
    if (task === undefined) this.#warn(key, "cannot follow this task: pass node-cron's `getTasks` to OnceCoordinator");
    else this.#follow(task);

    const child = task?.forkProcess;
    const claim = this.#claim(task, name, new Date(time), ttlMs).then((run) => {
      if (!run.won) return false;
      const lost = run.beginWork();
      if (lost !== undefined) throw lost;
      this.#running.set(key, { run, task });
      if (child?.connected === false) this.#abandon(key, "the task's process has ended");
      return this.#running.has(key);
    });
    if (task === undefined || child === undefined) return await claim;

    // node-cron does not log the errors of a background task's coordinator.
    const hasWon = claim.catch((error) => this.#warn(key, `skipped: ${error}`));
    const reply = await Promise.race([claim, pause(REPLY_MS, undefined, { ref: false })]);
    if (reply === undefined) void hasWon.then((won) => won && this.#executeLate(task, key));
    return reply ?? false;
  }

  /** Records the end of a run. It rejects with `LeaseNotFound` if the run was lost. */
  async onComplete(key: string): Promise<void> {
    const running = this.#running.get(key);
    this.#running.delete(key);
    await running?.run.finish(running.error, {});
  }

  /** The run of a task that is executing in this process, with its fencing token. `task.execute()` has no run. */
  runOf(context: TaskContext): JobRun | undefined {
    return this.#running.get(keyOf(context))?.run;
  }

  /** A listener for a task's `execution:failed`. The coordinator adds it to each task that it finds. */
  readonly recordFailure = (context: TaskContext): void => {
    if (context.task !== undefined) this.#follow(context.task);
    const running = this.#running.get(keyOf(context));
    if (running !== undefined && context.execution?.reason !== "invoked") {
      running.error = context.execution?.error ?? "the task failed";
    }
  };

  async #claim(task: Task | undefined, name: string, time: Date, ttlMs: number): ReturnType<Client["once"]> {
    const nextTime = task?.getNextRun() ?? undefined;
    // With `noOverlap`, a claim that is still pending would block the next time.
    const leftMs = (nextTime?.getTime() ?? 0) - Date.now() - 500;
    const timeoutMs = leftMs > FAILOVER_MS && !this.#options.takeover ? leftMs : undefined;
    const overlap = this.#options.overlap && !(task?.runner ?? task?.options)?.noOverlap;
    const stopped = new AbortController();
    const stop = (): void => void setTimeout(() => stopped.abort(), FAILOVER_MS).unref();
    task?.on("task:stopped", stop);
    // Otherwise wrong endpoints would show only when the retries end. A takeover is expected to wait.
    const delayed = "delayed, because the claim is still waiting for the cluster";
    const warn = (): void => this.#warn(`${name}:${time.toISOString()}`, delayed);
    const timer = this.#options.takeover ? undefined : setTimeout(warn, FAILOVER_MS);
    try {
      const options = { ttlMs, nextTime, timeoutMs, signal: stopped.signal, ...this.#options, overlap };
      return await this.#client.once(name, time, options);
    } finally {
      clearTimeout(timer);
      task?.off("task:stopped", stop);
    }
  }

  /** Runs a background task whose process no longer waits for the claim. */
  async #executeLate(task: Task, key: string): Promise<void> {
    const running = this.#running.get(key);
    if (running === undefined) return;
    await task.execute().catch((error) => {
      running.error = error;
    });
    await this.#complete(key);
  }

  /** Ends the runs for which node-cron will not call `onComplete`. */
  #follow(task: Task): void {
    const runs = (): [string, Running][] =>
      [...this.#running].filter(([key, run]) => (run.task ? run.task === task : KEY.exec(key)?.[1] === task.name));
    const child = task.forkProcess;
    if (child !== undefined && !this.#followed.has(child)) {
      this.#followed.add(child);
      child.once("close", () => {
        for (const [key] of runs()) this.#abandon(key, "the task's process has ended");
      });
    }
    if (this.#followed.has(task)) return;
    this.#followed.add(task);
    task.on("execution:failed", this.recordFailure);
    task.on("execution:started", (context) => {
      const running = this.#running.get(keyOf(context));
      if (running !== undefined) running.execution ??= context.execution;
    });
    if (child === undefined) {
      task.on("task:stopped", () => {
        for (const [key, { execution }] of runs()) {
          if (execution && !execution.startedAt) this.#abandon(key, "the task was stopped during its `maxRandomDelay`");
        }
      });
      return;
    }
    // node-cron kills the process of a stopped task as soon as its execution has ended.
    task.on("execution:finished", (context) => {
      if (context.execution?.reason === "scheduled") void this.#complete(keyOf(context));
    });
    task.on("execution:skipped", (context) => {
      if (context.reason === "coordinator-error")
        this.#abandon(keyOf(context), "the task's process got no reply in time");
    });
  }

  async #complete(key: string): Promise<void> {
    await this.onComplete(key).catch((error) => this.#warn(key, `cannot record the end of the run: ${error}`));
  }

  #abandon(key: string, cause: string): void {
    const running = this.#running.get(key);
    if (running === undefined) return;
    this.#running.delete(key);
    this.#warn(key, `the run is abandoned, because ${cause}`);
    // If this fails, the lease expires.
    running.run.abandon().catch(() => {});
  }

  #warn(key: string, message: string): void {
    this.#logger.warn(`d-engine: ${key}: ${message}`);
  }
}

/** node-cron has one list of tasks for `import`, and another for `require`. */
async function registries(): Promise<Map<string, Task>[]> {
  const copies = await Promise.allSettled([import("node-cron"), (async () => require("node-cron"))()]);
  return copies.flatMap((copy) => (copy.status === "fulfilled" ? [copy.value.getTasks()] : []));
}

function keyOf({ task, date }: TaskContext): string {
  return `${task?.name}:${date.toISOString()}`;
}

/** Starts clusters for the tests of an application, with `node:test`, Vitest or any other runner. */

import { type ChildProcess, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { DEngineError, invalid } from "./error.js";
import { Client, type ClientOptions } from "./index.js";
import { checked } from "./names.js";

/** Generous, for busy machines. */
const TIMEOUT_MS = 60_000;

/**
 * Runs a node, and prints its process ID. The standard input ends with the test process, even if that is killed: the node
 * is then killed, and the cluster's directory, which is `$0`, deleted.
 */
const SUPERVISOR = `
  exec 3<&0; "$@" </dev/null >&2 & node=$!
  echo $node; exec >&-
  (read _ <&3; rm -f "$0/in-use"; kill -9 $node) & wait $node
  code=$?; kill -9 $!; [ -e "$0/in-use" ] || rm -rf "$0"; exit $code`;

/** The exit code of the shell if it cannot find the binary. */
const NOT_FOUND = 127;

/** The variables that a node would read. The application may have set them for itself, or for another cluster. */
const SERVER_VARIABLE = /^(D_ENGINE_|ETCD_|CONFIG_PATH$)/;

/** The npm package with the `d-engine` binary for this machine. */
const SERVER_PACKAGE = `d-engine-server-${process.platform}-${process.arch}`;

/** The options of a test cluster. */
export interface TestClusterOptions {
  /** The number of nodes. Default: 1. */
  readonly nodes?: number | undefined;
  /** The configuration of every node, by key, such as `{ "raft.election.election_timeout_max": 3000 }`. */
  readonly settings?: Readonly<Record<string, string | number | boolean>> | undefined;
  /** Further arguments of `d-engine server`. */
  readonly serverArguments?: readonly string[] | undefined;
  /** The default options of the cluster's clients, such as `tlsCaFile` if `serverArguments` enable TLS. */
  readonly clientOptions?: ClientOptions | undefined;
}

/** The process of a node, whose parent is the supervisor `child`. */
interface Running {
  readonly child: ChildProcess;
  readonly exited: Promise<unknown[]>;
  readonly pid: Promise<number>;
  isPaused: boolean;
}

/**
 * A local cluster on free ports. It needs the `d-engine` binary: at `D_ENGINE_PROGRAM`, in an installed package such as
 * `d-engine-server-linux-x64`, or on the `PATH`. Nodes are numbered from 0, like `endpoints`. They do not keep the test
 * process alive, and end with it. The nodes and the clients ignore all other `D_ENGINE_*` variables, which describe
 * another cluster.
 */
export class TestCluster implements AsyncDisposable {
  readonly #directory = mkdtempSync(join(tmpdir(), "d-engine-testing-"));
  readonly #running = new Map<number, Running>();
  readonly #clients: Client[] = [];
  readonly #options: TestClusterOptions;
  #isClosed = false;

  private constructor(
    /** The addresses of the nodes. */
    readonly endpoints: readonly string[],
    options: TestClusterOptions,
  ) {
    this.#options = options;
    writeFileSync(join(this.#directory, "in-use"), "");
  }

  /** Starts a cluster, and returns once it is ready. An error contains the logs of the nodes. */
  static async start(options: TestClusterOptions = {}): Promise<TestCluster> {
    const { nodes = 1 } = checked(options, "a test cluster");
    if (!Number.isInteger(nodes) || nodes < 1 || nodes > 9) throw invalid("nodes", "an integer from 1 to 9", nodes);
    const cluster = new TestCluster(await freeAddresses(nodes), { ...options });
    await Promise.all(cluster.endpoints.map((_, node) => cluster.restart(node)));
    const exits = [...cluster.#running.values()].map(async ({ exited }) => {
      const [code] = await exited;
      const hint = `: is ${SERVER_PACKAGE} installed, d-engine on the PATH, or D_ENGINE_PROGRAM set?`;
      throw new Error(`a node has exited${code === NOT_FOUND ? hint : ""}`);
    });
    try {
      await Promise.race([cluster.#waitUntilReady(), ...exits]);
      return cluster;
    } catch (cause) {
      const logs = cluster.endpoints.map((_, node) => `\nlog of node ${node}:\n${cluster.log(node)}`);
      await cluster.close();
      throw new Error(`the cluster did not start: ${(cause as Error).message}${logs.join("")}`, { cause });
    }
  }

  /** A new client, which is closed with the cluster. Its default timeout is a minute, for busy machines. */
  client(options: ClientOptions = {}): Client {
    const defaults = { endpoints: this.endpoints, callTimeoutMs: TIMEOUT_MS, ...this.#options.clientOptions };
    const client = new Client({ ...defaults, ...options }, {});
    this.#clients.push(client);
    return client;
  }

  /** Waits up to a minute for a leader among the nodes that are neither stopped nor paused, and returns its number. */
  async leader(): Promise<number> {
    const endpoints = this.endpoints.filter((_, node) => this.#running.get(node)?.isPaused === false);
    // Without endpoints, a client would connect to the default address.
    if (endpoints.length === 0) throw new DEngineError("Unavailable", "notApplied", "all nodes are stopped or paused");
    const client = this.client({ endpoints });
    try {
      for (;;) {
        // Only the leader serves a lease read. A node that was just paused may still respond.
        const { header } = await client.get("d-engine/testing", { consistency: "lease", timeoutMs: TIMEOUT_MS });
        if (!this.#running.get(header.nodeId - 1)?.isPaused) return header.nodeId - 1;
      }
    } finally {
      await client.close();
    }
  }

  /** Kills a node, as a crash would, and waits for its exit. It does nothing if the node is stopped. */
  async kill(node: number): Promise<void> {
    await this.#end(node, "SIGKILL");
  }

  /** Shuts a node down gracefully, as a deployment would, and waits for its exit. It does nothing if the node is stopped. */
  async stop(node: number): Promise<void> {
    await this.#end(node, "SIGTERM", "SIGCONT");
  }

  /** Suspends a running node, as if its machine hung: its connections stay open, but it does not respond. */
  async pause(node: number): Promise<void> {
    await this.#setPaused(node, true);
  }

  /** Lets a paused node continue. */
  async resume(node: number): Promise<void> {
    await this.#setPaused(node, false);
  }

  /** Starts a node with its data, without waiting until it is ready. A node that is still running is killed first. */
  async restart(node: number): Promise<void> {
    while (this.#find(node) !== undefined) await this.kill(node);
    if (this.#isClosed) throw new DEngineError("Closed", "notApplied", "the test cluster was closed");
    const { serverArguments = [], settings = {} } = this.#options;
    const members = this.endpoints.map((endpoint, other) => `${other + 1}=${endpoint}`).join();
    const command = [process.env.D_ENGINE_PROGRAM || packagedServer() || "d-engine", "server", ...serverArguments];
    command.push("--node-id", `${node + 1}`, "--listen-address", `${this.endpoints[node]}`);
    command.push("--initial-cluster", members, "--data-dir", join(this.#directory, `${node}`));
    const env = Object.fromEntries([
      ...Object.entries(process.env).filter(([name]) => !SERVER_VARIABLE.test(name)),
      ...Object.entries(settings).map(([key, it]) => [`D_ENGINE__${key.toUpperCase().replaceAll(".", "__")}`, `${it}`]),
    ]);
    const log = openSync(join(this.#directory, `${node}.log`), "a");
    const child = spawn("/bin/sh", ["-c", SUPERVISOR, this.#directory, ...command], {
      env,
      stdio: ["pipe", "pipe", log],
    });
    closeSync(log);
    child.unref();
    const exited = once(child, "exit").finally(() => this.#running.delete(node));
    this.#running.set(node, { child, exited, pid: text(child.stdout as Readable).then(Number), isPaused: false });
  }

  /** The log of a node. */
  log(node: number): string {
    this.#find(node);
    return readFileSync(join(this.#directory, `${node}.log`), "utf8");
  }

  /** Closes the clients, kills the nodes and deletes their data. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all(this.#clients.map((client) => client.close({ timeoutMs: 0 })));
    await Promise.all(this.endpoints.map((_, node) => this.kill(node)));
    await rm(this.#directory, { recursive: true, force: true });
  }

  /** The same as `close`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  /** Waits for every node: one that has not joined yet could not take part in a failover. */
  async #waitUntilReady(): Promise<void> {
    await this.leader();
    const [client, signal] = [this.client(), AbortSignal.timeout(TIMEOUT_MS)];
    for (const endpoint of this.endpoints) {
      // Without a pause, which would never end under fake timers.
      for (let ready = false; !ready;) ({ ready } = await client.status(endpoint, { signal }));
    }
    await client.close();
  }

  /** The process of a node, unless it is stopped. It throws if the cluster has no such node. */
  #find(node: number): Running | undefined {
    if (!Number.isInteger(node) || this.endpoints[node] === undefined) {
      throw invalid("node", `an integer from 0 to ${this.endpoints.length - 1}`, node);
    }
    return this.#running.get(node);
  }

  async #end(node: number, ...signals: NodeJS.Signals[]): Promise<void> {
    const running = this.#find(node);
    if (running === undefined) return;
    running.child.ref();
    for (const signal of signals) await send(running, signal);
    await running.exited;
  }

  async #setPaused(node: number, isPaused: boolean): Promise<void> {
    const running = this.#find(node);
    if (running === undefined) throw invalid("node", "the number of a node that is not stopped", node);
    running.isPaused = isPaused;
    await send(running, isPaused ? "SIGSTOP" : "SIGCONT");
  }
}

async function send(running: Running, signal: NodeJS.Signals): Promise<void> {
  const pid = await running.pid;
  try {
    // A supervisor that was killed has printed nothing, and 0 would mean the whole process group.
    if (pid > 0) process.kill(pid, signal);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== "ESRCH") throw error;
  }
}

function packagedServer(): string | undefined {
  try {
    // A client that is linked from a checkout is outside the project, and would not see the project's packages.
    return require.resolve(`${SERVER_PACKAGE}/d-engine`, { paths: [process.cwd(), __dirname] });
  } catch {
    return undefined;
  }
}

/** On Linux, each cluster has its own loopback address, so that no other process takes the port of a stopped node. */
async function freeAddresses(count: number): Promise<string[]> {
  const host =
    process.platform === "linux" ? `127.${randomInt(1, 255)}.${randomInt(256)}.${randomInt(1, 255)}` : "127.0.0.1";
  const servers = Array.from({ length: count }, () => createServer().listen(0, host));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `${host}:${(server.address() as AddressInfo).port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

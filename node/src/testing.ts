/** Starts clusters for the tests of an application, with `node:test`, Vitest or any other runner. */

import { DEngineError, invalid } from "./error.js";
import { Client, type ClientOptions } from "./index.js";
import { Launcher } from "./launcher.js";
import { checked } from "./names.js";

/** Generous, for busy machines. */
const TIMEOUT_MS = 60_000;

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

/**
 * A local cluster on free ports. It needs the `d-engine` binary: at `D_ENGINE_PROGRAM`, in an installed package such as
 * `d-engine-server-linux-x64`, or on the `PATH`. Nodes are numbered from 0, like `endpoints`. They do not keep the test
 * process alive, and end with it. The nodes and the clients ignore all other `D_ENGINE_*` variables, which describe
 * another cluster.
 */
export class TestCluster implements AsyncDisposable {
  readonly #launcher: Launcher;
  readonly #clients: Client[] = [];
  readonly #options: TestClusterOptions;
  #isClosed = false;

  private constructor(
    /** The addresses of the nodes. */
    readonly endpoints: readonly string[],
    launcher: Launcher,
    options: TestClusterOptions,
  ) {
    this.#launcher = launcher;
    this.#options = options;
  }

  /** Starts a cluster, and returns once it is ready. An error contains the logs of the nodes. */
  static async start(options: TestClusterOptions = {}): Promise<TestCluster> {
    const { nodes = 1, settings = {}, serverArguments = [] } = checked(options, "a test cluster");
    if (!Number.isInteger(nodes) || nodes < 1 || nodes > 9) throw invalid("nodes", "an integer from 1 to 9", nodes);
    const flags = Object.entries(settings).map(([key, value]) => `--setting=${key}=${value}`);
    const program = process.env.D_ENGINE_PROGRAM || packagedServer() || "d-engine";
    const launcher = new Launcher(program, [`--nodes=${nodes}`, ...flags, "--", ...serverArguments]);
    try {
      return new TestCluster(await launcher.ready(), launcher, { ...options });
    } catch (cause) {
      await launcher.close();
      const { code, message } = cause as NodeJS.ErrnoException;
      const hint = `: is ${SERVER_PACKAGE} installed, d-engine on the PATH, or D_ENGINE_PROGRAM set?`;
      throw new Error(`the cluster did not start: ${message}${code === "ENOENT" ? hint : ""}`, { cause });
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
    const states = await this.#send("status");
    const endpoints = this.endpoints.filter((_, node) => states[node] === "running");
    let client: Client | undefined;
    try {
      // Without endpoints, a client would connect to the default address.
      if (endpoints.length === 0)
        throw new DEngineError("Unavailable", "notApplied", "all nodes are stopped or paused");
      client = this.client({ endpoints });
      // Only the leader serves a lease read.
      const { header } = await client.get("d-engine/testing", { consistency: "lease", timeoutMs: TIMEOUT_MS });
      return header.nodeId - 1;
    } catch (cause) {
      const failed = (await this.#send("status")).indexOf("failed");
      if (failed < 0) throw cause;
      throw new DEngineError("Unavailable", "notApplied", `node ${failed} has exited:\n${this.log(failed)}`, { cause });
    } finally {
      await client?.close();
    }
  }

  /** Kills a node, as a crash would, and waits for its exit. It does nothing if the node is stopped. */
  async kill(node: number): Promise<void> {
    await this.#send(`kill ${this.#checked(node)}`);
  }

  /** Shuts a node down gracefully, as a deployment would, and waits for its exit. It does nothing if the node is stopped. */
  async stop(node: number): Promise<void> {
    await this.#send(`stop ${this.#checked(node)}`);
  }

  /** Suspends a running node, as if its machine hung: its connections stay open, but it does not respond. */
  async pause(node: number): Promise<void> {
    await this.#sendUnlessStopped("pause", node);
  }

  /** Lets a paused node continue. */
  async resume(node: number): Promise<void> {
    await this.#sendUnlessStopped("resume", node);
  }

  /** Starts a node with its data, without waiting until it is ready. A node that is still running is killed first. */
  async restart(node: number): Promise<void> {
    await this.#send(`restart ${this.#checked(node)}`);
    if (this.#isClosed) throw new DEngineError("Closed", "notApplied", "the test cluster was closed");
  }

  /** The log of a node. */
  log(node: number): string {
    return this.#launcher.log(this.#checked(node));
  }

  /** Closes the clients, kills the nodes and deletes their data. */
  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all(this.#clients.map((client) => client.close({ timeoutMs: 0 })));
    await this.#launcher.close();
  }

  /** The same as `close`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }

  #checked(node: number): number {
    if (!Number.isInteger(node) || this.endpoints[node] === undefined) {
      throw invalid("node", `an integer from 0 to ${this.endpoints.length - 1}`, node);
    }
    return node;
  }

  /** Runs a command, and returns the state of each node afterwards. After `close`, all are stopped. */
  async #send(command: string): Promise<string[]> {
    const states = await this.#launcher.send(command);
    if (states === undefined && !this.#isClosed)
      throw new DEngineError("Closed", "notApplied", "the test cluster has ended");
    return states ?? this.endpoints.map(() => "stopped");
  }

  async #sendUnlessStopped(command: string, node: number): Promise<void> {
    const state = (await this.#send(`${command} ${this.#checked(node)}`))[node];
    if (state !== "running" && state !== "paused")
      throw invalid("node", "the number of a node that is not stopped", node);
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

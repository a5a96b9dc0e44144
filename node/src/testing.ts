/** Starts clusters for the tests of an application, with `node:test`, Vitest or any other runner. */

import { type ChildProcess, spawn } from "node:child_process";
import { randomInt } from "node:crypto";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { invalid } from "./error.js";
import { Client, type ClientOptions } from "./index.js";
import { checked } from "./names.js";

/** Generous, for busy machines. */
const TIMEOUT_MS = 60_000;

/** Runs a node until standard input ends, which also happens if the test process is killed. */
const SUPERVISOR = 'exec 3<&0; "$0" "$@" </dev/null & node=$!; (read _ <&3; kill -9 $node) & wait $node';

/** The npm package with the `d-engine` binary for this machine. */
const SERVER_PACKAGE = `d-engine-server-${process.platform}-${process.arch}`;

/** The options of a test cluster. */
export interface TestClusterOptions {
  /** The number of nodes. Default: 1. */
  readonly nodes?: number | undefined;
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
  readonly #directory = mkdtempSync(join(tmpdir(), "d-engine-testing-"));
  readonly #running = new Map<number, { child: ChildProcess; exited: Promise<unknown> }>();
  readonly #clients: Client[] = [];

  private constructor(
    /** The addresses of the nodes. */
    readonly endpoints: readonly string[],
    private readonly serverArguments: readonly string[],
    private readonly clientOptions: ClientOptions,
  ) {}

  /** Starts a cluster, and returns once it is ready. An error contains the logs of the nodes. */
  static async start(options: TestClusterOptions = {}): Promise<TestCluster> {
    const { nodes = 1, serverArguments = [], clientOptions = {} } = checked(options, "a test cluster");
    if (!Number.isInteger(nodes) || nodes < 1 || nodes > 9) throw invalid("nodes", "an integer from 1 to 9", nodes);
    const cluster = new TestCluster(await freeAddresses(nodes), serverArguments, clientOptions);
    for (const node of cluster.endpoints.keys()) cluster.restart(node);
    const exits = [...cluster.#running.values()].map(async ({ exited }) => {
      await exited;
      throw new Error(
        `a node has exited: is ${SERVER_PACKAGE} installed, d-engine on the PATH, or D_ENGINE_PROGRAM set?`,
      );
    });
    try {
      await Promise.race([cluster.leader(), ...exits]);
      return cluster;
    } catch (cause) {
      const logs = cluster.endpoints.map((_, node) => `\nlog of node ${node}:\n${cluster.log(node)}`);
      await cluster.close();
      throw new Error(`the cluster did not start: ${(cause as Error).message}${logs.join("")}`, { cause });
    }
  }

  /** A new client, which is closed with the cluster. Its default timeout is a minute, for busy machines. */
  client(options: ClientOptions = {}): Client {
    const defaults = { endpoints: this.endpoints, callTimeoutMs: TIMEOUT_MS, ...this.clientOptions };
    const client = new Client({ ...defaults, ...options }, {});
    this.#clients.push(client);
    return client;
  }

  /** Waits until the cluster has a leader, and returns its number. */
  async leader(): Promise<number> {
    const client = this.client();
    // Only the leader serves a lease read.
    const { header } = await client.get("d-engine/testing", { consistency: "lease" });
    await client.close();
    return header.nodeId - 1;
  }

  /** Kills a node, as a crash would. */
  async kill(node: number): Promise<void> {
    const running = this.#running.get(node);
    running?.child.ref();
    running?.child.stdin?.destroy();
    await running?.exited;
    this.#running.delete(node);
  }

  /** Starts a killed node with its data, without waiting for it. */
  restart(node: number): void {
    const address = this.endpoints[node];
    if (address === undefined || this.#running.has(node)) throw invalid("node", "the number of a killed node", node);
    const members = this.endpoints.map((endpoint, other) => `${other + 1}=${endpoint}`).join();
    const command = [process.env.D_ENGINE_PROGRAM || packagedServer() || "d-engine", "server", ...this.serverArguments];
    command.push("--node-id", `${node + 1}`, "--listen-address", address, "--initial-cluster", members);
    command.push("--data-dir", join(this.#directory, `${node}`));
    const log = openSync(join(this.#directory, `${node}.log`), "a");
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("D_ENGINE_")));
    const child = spawn("/bin/sh", ["-c", SUPERVISOR, ...command], { env, stdio: ["pipe", log, log] });
    closeSync(log);
    child.unref();
    this.#running.set(node, { child, exited: once(child, "exit") });
  }

  /** The log of a node. */
  log(node: number): string {
    return readFileSync(join(this.#directory, `${node}.log`), "utf8");
  }

  /** Closes the clients, stops the nodes and deletes their data. */
  async close(): Promise<void> {
    await Promise.all(this.#clients.map((client) => client.close({ timeoutMs: 0 })));
    await Promise.all(this.endpoints.map((_, node) => this.kill(node)));
    await rm(this.#directory, { recursive: true, force: true });
  }

  /** The same as `close`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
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

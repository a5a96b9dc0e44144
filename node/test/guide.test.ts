/** The programs of docs/guides/node.md, which xtask extracts into `shown/` and compiles with the tests. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { describe, test } from "node:test";
import { Client } from "d-engine";
import { TestCluster } from "d-engine/testing";
import { cli, inTime, Program, sharedCluster } from "./support.js";

/** For each program of the guide, in order, the heading of its section. */
const headings = readFileSync(join(__dirname, "../../docs/guides/node.md"), "utf8")
  .split(/^## /m)
  .flatMap((section) => (section.match(/^```ts$/gm) ?? []).map(() => section.split("\n")[0]));

const tested = new Set<number>();

/** Declares the test of a section's program at this position, and passes it the compiled file. */
function testProgram(heading: string, position: 1 | 2 | 3, check: (file: string) => Promise<void>): void {
  const index = headings.indexOf(heading) + position - 1;
  assert.equal(headings[index], heading);
  tested.add(index);
  test(`${heading}: program ${position}`, () => check(join(__dirname, `shown/guide-${index + 1}.mjs`)));
}

/** Waits for the next line of a program. */
const line = async (program: Program): Promise<string> => (await inTime("a line", program.line())) ?? "no line";

/** Waits until a program has succeeded, and returns its remaining lines. */
async function output(program: Program): Promise<string[]> {
  const lines: string[] = [];
  const read = async (): Promise<unknown> => {
    for (let next = await program.line(); next !== undefined; next = await program.line()) lines.push(next);
    return await program.exited;
  };
  try {
    assert.equal(await inTime("the end of the program", read()), 0, lines.join("\n"));
    return lines;
  } finally {
    program[Symbol.dispose]();
  }
}

describe("with one node", () => {
  const cluster = sharedCluster();
  const start = (file: string): Program => new Program(cluster.endpoints(), file);
  const connect = (): Client => new Client({ endpoints: cluster.endpoints(), callTimeoutMs: 60_000 });
  const prints = (lines: string[]) => async (file: string) => assert.deepEqual(await output(start(file)), lines);

  testProgram("Read, write and list", 1, prints(["admin", "users/ada = admin"]));

  testProgram("Read, write and list", 2, async (file) => {
    assert.match((await output(start(file))).join("\n"), /^deleted by .+\n4 by .+\ncomplete after revision \d+$/);
  });

  testProgram("Change a value safely", 1, async (file) => {
    await using client = connect();
    await prints(["claimed", "attempt 1"])(file);
    await prints(["the owner is ada", "attempt 2"])(file);
    assert.equal((await client.get("notes")).value?.toString(), "one more line\n".repeat(2));
  });

  testProgram("Change a value safely", 2, prints(["true false second"]));

  testProgram("Follow changes", 1, async (file) => {
    await using client = connect();
    await client.put("orders/1", "tea");
    using program = start(file);
    assert.equal(await line(program), "1 orders");
    await client.delete("orders/1");
    assert.equal(await line(program), "delete orders/1");
  });

  testProgram("Follow changes", 2, prints(["grey", "blue"]));

  testProgram("Register a service", 1, async (file) => {
    await using client = connect();
    using program = start(file);
    assert.equal(await line(program), "10.0.0.1:8080");
    program.child.kill("SIGTERM");
    await output(program);
    assert.equal(await client.count({ prefix: "services/web/" }), 0);
  });

  testProgram("Hold a lock", 1, async (file) => {
    assert.match((await output(start(file))).join("\n"), /^working with fencing token \S+\nwritten: true$/);
  });

  testProgram("Lead", 1, async (file) => {
    await using client = connect();
    using program = start(file);
    assert.match(await line(program), /^one round of work/);
    program.child.kill("SIGTERM");
    await output(program);
    assert.equal(await client.election("relay").leader(), undefined);
  });

  testProgram("Lead", 2, async (file) => {
    await prints(["sending the invoices"])(file);
    await prints(["skipped: taken"])(file);
  });

  testProgram("Lead", 3, async (file) => {
    await using client = connect();
    await using _ = await client.lock("locks/report", { value: "ada", ttlMs: 600_000 });
    const [probe = "", ...rest] = await output(start(file));
    // On a busy machine, the probe may time out.
    assert.match(probe, /^(ready|not ready: .+)$/);
    assert.deepEqual(rest, ["held by ada, 0 waiting", "invoices succeeded"]);
  });

  testProgram("Handle errors", 1, prints(["written"]));

  testProgram("Test your application", 1, async (file) => {
    assert.match((await output(start(file))).join("\n"), /a greeting is stored/);
  });

  testProgram("Notes for Node.js", 1, async (file) => {
    await using client = connect();
    await client.put("routes/home", "");
    await prints(["routes/home"])(file);
  });
});

// The first program is plain JavaScript, which xtask runs.
testProgram("Install and connect", 1, async (file) => {
  const directory = mkdtempSync(join(tmpdir(), "d-engine-guide-"));
  const [environment, path] = [process.env, (name: string): string => join(directory, name)];
  try {
    // Only its certificates are used, so the port stays closed.
    execFileSync(process.env.D_ENGINE_PROGRAM || "d-engine", ["init", "localhost", "--dir", path("cluster")]);
    copyFileSync(path("cluster/ca/peer-ca.pem"), path("ca.pem"));
    const files = { cert_file: "cluster/n1/cert.pem", key_file: "cluster/n1/key.pem", peer_ca_file: "ca.pem" };
    const settings = Object.entries(files).map(([key, name]) => `${key} = ${JSON.stringify(path(name))}`);
    writeFileSync(path("node.toml"), ["[tls]", 'peer_name = "peer.d-engine"', ...settings].join("\n"));

    process.env = { ...environment, D_ENGINE_TLS_CA: path("ca.pem"), D_ENGINE_TLS_SERVER_NAME: "localhost" };
    const clientOptions = { tlsCaFile: path("ca.pem"), tlsServerName: "localhost" };
    await using cluster = await TestCluster.start({ serverArguments: ["--config", path("node.toml")], clientOptions });
    for (const user of ["root", "app"]) cli(cluster, `user add ${user} --new-password-file password --role root`);
    cli(cluster, "auth enable", "root");

    // The program gets this cluster's address, and must name the CA and the user itself.
    process.env = { ...environment, D_ENGINE_TLS_SERVER_NAME: "localhost", APP_PASSWORD: "sesame" };
    const [source, endpoints] = [readFileSync(file, "utf8"), /endpoints: \[.*?\]/];
    assert.match(source, endpoints);
    const local = source.replace(endpoints, `endpoints: ${JSON.stringify(cluster.endpoints)}`);
    const script = `process.chdir(${JSON.stringify(directory)});\n${local}`;
    await output(new Program(cluster.endpoints, "--input-type=module", "--eval", script));
  } finally {
    process.env = environment;
    rmSync(directory, { recursive: true });
  }
});

test("every program of the guide has a test", () => {
  const untested = headings.filter((_, index) => !tested.has(index));
  assert.deepEqual(untested, []);
});

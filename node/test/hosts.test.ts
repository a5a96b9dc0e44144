/** The client under the tools of JavaScript: worker threads, fake timers, file tracers and npm packages. */

import assert from "node:assert/strict";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { describe, type TestContext, test } from "node:test";
import { Worker } from "node:worker_threads";
import { Program, sharedCluster } from "./support.js";

const root = dirname(require.resolve("d-engine/package.json"));
const load = `require(${JSON.stringify(root)})`;

/** A temporary directory with these files. */
function project(t: TestContext, files: Record<string, string>): string {
  const directory = mkdtempSync(join(tmpdir(), "d-engine-project-"));
  t.after(() => rmSync(directory, { recursive: true }));
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(join(directory, name)), { recursive: true });
    writeFileSync(join(directory, name), text, { mode: 0o755 });
  }
  return directory;
}

describe("with one node", () => {
  const cluster = sharedCluster();

  test("a worker thread reads its own TLS settings", async (t) => {
    const env = { D_ENGINE_TLS_CA: join(project(t, {}), "missing.pem") };
    const script = `new (${load}.Client)(${JSON.stringify({ endpoints: cluster.endpoints() })})`;
    await assert.rejects(once(new Worker(script, { eval: true, env }), "exit"), /missing\.pem/);
  });

  test("a copy of process.env replaces the variables of the process, as under Jest", async () => {
    const script = `
      const { D_ENGINE_ENDPOINTS } = process.env;
      Object.assign(process.env, { D_ENGINE_ENDPOINTS: "malformed:port", D_ENGINE_USER: "no password" });
      process.env = { D_ENGINE_ENDPOINTS, D_ENGINE_TLS_CA: undefined, D_ENGINE_ONLY_ENDPOINTS: true };
      new (${load}.Client)({ callTimeoutMs: 60000 }).put("key", "").then(() => console.log("written"));`;
    using program = new Program(cluster.endpoints(), "--eval", script);
    assert.equal(await program.line(), "written");
  });

  test("requests complete under fake timers that were installed before the import", async () => {
    const script = `
      const fake = () => ({ ref: fake, unref: fake });
      const fakes = { setTimeout: fake, setInterval: fake, setImmediate: fake, queueMicrotask: fake };
      for (const target of [globalThis, require("node:timers")]) Object.assign(target, fakes);
      process.nextTick = fake;
      new (${load}.Client)({ callTimeoutMs: 60000 }).put("key", "").then(() => process.exit(7));`;
    using program = new Program(cluster.endpoints(), "--eval", script);
    assert.equal(await program.exited, 7);
  });
});

test("a file tracer finds the addon, built from source or in its package", async (t) => {
  const addon = readdirSync(root).find((name) => name.startsWith(`d-engine.${process.platform}-${process.arch}`)) ?? "";
  const own = `node_modules/d-engine-${addon.split(".")[1]}`;
  for (const files of [
    { [`node_modules/d-engine/${addon}`]: "" },
    { [`${own}/${addon}`]: "", [`${own}/package.json`]: JSON.stringify({ main: addon }) },
  ]) {
    const base = project(t, { ...files, "main.js": 'require("d-engine");' });
    for (const name of ["dist", "package.json"]) {
      cpSync(join(root, name), join(base, "node_modules/d-engine", name), { recursive: true });
    }
    const { fileList } = await require("@vercel/nft").nodeFileTrace([join(base, "main.js")], { base });
    for (const file of Object.keys(files)) assert.ok(fileList.has(file), `${file} was not traced`);
  }
});

test("a test cluster runs the server of an installed package", async (t) => {
  const server = `node_modules/d-engine-server-${process.platform}-${process.arch}/d-engine`;
  const script = `
    const { TestCluster } = require("d-engine/testing");
    process.chdir(${JSON.stringify(project(t, { [server]: "#!/bin/sh\necho the packaged server" }))});
    delete process.env.D_ENGINE_PROGRAM;
    TestCluster.start().catch((error) => console.log(JSON.stringify(error.message)));`;
  using program = new Program([], "--eval", script);
  assert.match((await program.line()) ?? "", /the packaged server/);
});

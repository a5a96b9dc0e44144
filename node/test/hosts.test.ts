/** The client under the tools of JavaScript: worker threads, fake timers, bundlers, file tracers and npm packages. */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execSync, spawnSync } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { describe, type TestContext, test } from "node:test";
import { Worker } from "node:worker_threads";
import { type BuildOptions, buildSync } from "esbuild";
import { Program, sharedCluster } from "./support.js";

const root = dirname(require.resolve("d-engine/package.json"));
const addon = readdirSync(root).find((name) => name.startsWith(`d-engine.${process.platform}-${process.arch}`)) ?? "";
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

  test("after the guide's installation from a checkout, the adapters use the application's frameworks", async (t) => {
    // The checkout is already built, and has its own copy of each framework.
    const [checkout, modules] = [project(t, { "scripts/xtask": "#!/bin/sh" }), join(root, "../node_modules")];
    for (const name of ["dist", "package.json"]) {
      cpSync(join(root, name), join(checkout, "node", name), { recursive: true });
    }
    symlinkSync(modules, join(checkout, "node/node_modules"));
    // Compressing the real addon would take long.
    writeFileSync(join(checkout, "node", addon), "");
    const main = `
      import { Client } from "d-engine";
      import { OnceCoordinator } from "d-engine/node-cron";
      import { RateLimiterDEngine } from "d-engine/rate-limiter-flexible";
      import cron from "node-cron";
      import { RateLimiterMemory } from "rate-limiter-flexible";
      const [limits, storeClient] = [{ points: 5, duration: 60 }, new Client({ callTimeoutMs: 60000 })];
      await new RateLimiterDEngine({ ...limits, storeClient, insuranceLimiter: new RateLimiterMemory(limits) }).consume("a");
      cron.createTask("* * * * *", () => {}, { name: "job" });
      const coordinator = new OnceCoordinator(storeClient, { logger: { warn: console.log } });
      console.log(await coordinator.shouldRun("job:2020-01-01T00:00:00.000Z", 60000));`;
    const cwd = project(t, { "package.json": "{}", "main.mjs": main });

    const guide = readFileSync(join(root, "../../docs/guides/node.md"), "utf8");
    const command = /^\| A checkout \| `(.+?)`/m.exec(guide)?.[1] ?? assert.fail("the guide has no command");
    const { version } = require("d-engine/package.json");
    const env = { ...process.env, npm_config_offline: "true", npm_config_cache: join(checkout, "cache") };
    // A later `npm install` must not turn the copy into a link.
    const install = `${command.replace("CHECKOUT", checkout).replace("VERSION", version)} && npm install`;
    execSync(install, { cwd, env, stdio: "pipe" });

    rmSync(join(cwd, "node_modules/d-engine", addon));
    symlinkSync(join(root, addon), join(cwd, "node_modules/d-engine", addon));
    for (const name of ["node-cron", "rate-limiter-flexible"]) {
      cpSync(join(modules, name), join(cwd, "node_modules", name), { recursive: true });
    }
    using program = new Program(cluster.endpoints(), join(cwd, "main.mjs"));
    assert.equal(await program.line(), "true");
  });

  /** Bundles an application whose addon is in the package `owner`, and then deletes its `node_modules`. */
  function bundle(t: TestContext, owner: string, options: BuildOptions & { outfile: string }): string {
    const base = project(t, {
      "main.js":
        'new (require("d-engine").Client)({ callTimeoutMs: 60000 }).put("key", "").then(() => process.exit(7));',
      [`node_modules/${owner}/package.json`]: JSON.stringify({ main: addon }),
    });
    for (const name of ["dist", "package.json"]) {
      cpSync(join(root, name), join(base, "node_modules/d-engine", name), { recursive: true });
    }
    cpSync(join(root, addon), join(base, "node_modules", owner, addon));
    const entry = { absWorkingDir: base, entryPoints: ["main.js"] };
    assert.deepEqual(buildSync({ ...entry, bundle: true, platform: "node", ...options }).warnings, []);
    rmSync(join(base, "node_modules"), { recursive: true });
    return join(base, options.outfile);
  }

  const platformPackage = `d-engine-${addon.split(".")[1]}`;

  for (const owner of ["d-engine", platformPackage]) {
    test(`esbuild bundles the addon of the package ${owner}`, async (t) => {
      const conditions = ["module", "node-addons"];
      const main = bundle(t, owner, { outfile: "out/main.cjs", conditions, loader: { ".node": "copy" } });
      using program = new Program(cluster.endpoints(), main);
      assert.equal(await program.exited, 7);
    });
  }

  for (const format of ["cjs", "esm"] as const) {
    test(`a bundle (${format}) with the default options says what to copy, and then works`, async (t) => {
      const shim = 'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);';
      const [outfile, js] = format === "esm" ? ["out/main.mjs", shim] : ["out/main.cjs", ""];
      const main = bundle(t, platformPackage, { outfile, format, banner: { js } });
      const env = { D_ENGINE_ENDPOINTS: cluster.endpoints().join() };
      const { stderr } = spawnSync(process.execPath, [main], { encoding: "utf8", env });
      const [, file, from, to = ""] =
        /copy ([\w.-]+) from node_modules\/(\S+) .* into (.+)\. Otherwise/.exec(stderr) ?? [];
      assert.deepEqual([file, from], [addon, platformPackage], stderr);
      symlinkSync(join(root, addon), join(to, addon));
      using program = new Program(cluster.endpoints(), main);
      assert.equal(await program.exited, 7);
    });
  }

  test("blocks keep the AsyncLocalStorage of their caller", async () => {
    const [client, storage] = [cluster.client(), new AsyncLocalStorage<string>()];
    const work = (): Promise<string | undefined> => client.get("key").then(() => storage.getStore());
    const seen = await Promise.all([
      storage.run("lock", async () => [await client.withLock("job", work, { ttlMs: 600_000 }), storage.getStore()]),
      storage.run("term", async () => [await client.election("boss").keepLeading("me", work), storage.getStore()]),
    ]);
    assert.deepEqual(seen.flat(), ["lock", "lock", "term", "term"]);
  });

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

test("a test cluster and its clients ignore the variables of the application", async () => {
  const script = `
    for (const name of ["TLS_CA", "USER", "PASSWORD_FILE", "ONLY_ENDPOINTS", "_TLS__CERT_FILE"]) {
      process.env["D_ENGINE_" + name] = "/nowhere";
    }
    Object.assign(process.env, { CONFIG_PATH: "/nowhere", ETCD_CLIENT_CERT_AUTH: "true" });
    require("d-engine/testing").TestCluster.start().then(async (cluster) => {
      await cluster.client().put("key", "");
      await cluster.close();
      console.log("written");
    });`;
  using program = new Program([], "--eval", script);
  assert.equal(await program.line(), "written");
});

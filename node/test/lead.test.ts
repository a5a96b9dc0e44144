/** Leader-only work, and work that ends while its client closes. */

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { describe, test } from "node:test";
import type { Held } from "d-engine";
import { Program, sharedCluster } from "./support.js";

/** Longer than any test, so only a release frees a name. */
const ttlMs = 600_000;

async function stopped({ signal }: Pick<Held, "signal">): Promise<void> {
  if (!signal.aborted) await once(signal, "abort");
}

describe("with one node", () => {
  const cluster = sharedCluster();

  for (const method of ["keepLeading", "withLeadership"]) {
    test(`a leader in ${method} exits with 0 at SIGTERM, and its successor does not wait for the TTL`, async () => {
      const script = `
        const client = new (require("d-engine").Client)({ callTimeoutMs: 60000 });
        process.once("SIGTERM", () => client.close({ timeoutMs: 60000 }));
        client.election("${method}").${method}("", async ({ signal }) => {
          console.log("leading");
          await require("node:events").once(signal, "abort");
        }, { ttlMs: ${ttlMs} })${method === "withLeadership" ? ".catch((error) => console.log(error.code))" : ""};`;
      using leader = new Program(cluster.endpoints(), "--eval", script);
      assert.equal(await leader.line(), "leading");
      using successor = new Program(cluster.endpoints(), "--eval", script);
      leader.child.kill("SIGTERM");
      assert.deepEqual([await leader.exited, await successor.line()], [0, "leading"]);
    });
  }

  test("a block that closing has cancelled fails with the true reason", async () => {
    const client = cluster.closable();
    const work = async (lock: Held): Promise<void> => {
      void client.close({ timeoutMs: 60_000 });
      await stopped(lock);
      throw "halfway";
    };
    const expected = { code: "LeaseNotFound", message: /^the client was closed(?!.*another client)/, cause: "halfway" };
    await assert.rejects(client.withLock("job", work, { ttlMs }), expected);
  });

  test("work that returns because its client closes fails, unless it has closed the client itself", async () => {
    const [client, own] = [cluster.closable(), cluster.closable()];
    const run = await client.once("cut short", new Date(1), { ttlMs });
    assert.ok(run.won);
    await Promise.all([assert.rejects(run.execute(stopped), { code: "LeaseNotFound" }), client.close()]);
    assert.equal((await own.once("cut short", new Date(1))).record.status, "abandoned");
    assert.equal(await own.withLock("own", () => own.close().then(() => "done"), { ttlMs }), "done");
  });

  test("a run that ends after its client was closed does not pass for recorded", async () => {
    const client = cluster.closable();
    const run = await client.once("report", new Date(), { ttlMs });
    assert.ok(run.won);
    await assert.rejects(
      run.execute(() => client.close()),
      { message: /the client was closed/ },
    );
  });

  test("keepLeading runs stopped work again, and returns the result of work that has finished", async () => {
    const client = cluster.client();
    const { signal } = new AbortController();
    let terms = 0;
    const result = await client.election("job").keepLeading(
      "",
      async (leadership) => {
        if (++terms === 1) await Promise.all([client.revokeLease(leadership.lease), stopped(leadership)]);
        return terms;
      },
      { ttlMs, signal },
    );
    assert.deepEqual([result, getEventListeners(signal, "abort").length], [2, 0]);
  });

  test("an aborted keepLeading leads until its work has ended, and then fails with Cancelled", async () => {
    const election = cluster.client().election("job");
    const stop = new AbortController();
    let leaderMeanwhile: unknown;
    const work = async (leadership: Held): Promise<void> => {
      stop.abort("enough");
      await stopped(leadership);
      leaderMeanwhile = (await election.leader())?.value.toString();
    };
    const leading = election.keepLeading("me", work, { ttlMs, signal: stop.signal });
    await assert.rejects(leading, { code: "Cancelled", cause: "enough" });
    assert.deepEqual([leaderMeanwhile, await election.leader()], ["me", undefined]);
  });

  test("keepLeading rejects a timeout, and work that is no function", async () => {
    const election = cluster.client().election("job");
    await assert.rejects(election.keepLeading("", stopped, { timeoutMs: 1 } as never), { code: "InvalidArgument" });
    await assert.rejects(election.keepLeading("", { ttlMs } as never), { code: "InvalidArgument" });
  });
});

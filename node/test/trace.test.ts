/** The trace context of OpenTelemetry reaches the servers. */

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { createServer } from "node:http2";
import type { AddressInfo } from "node:net";
import { test } from "node:test";
import { context, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { TestCluster } from "d-engine/testing";

test("the spans of the server are children of the active span", async (t) => {
  // A collector that only keeps the bytes of the exported spans, which contain their IDs as they are.
  let exported = Buffer.alloc(0);
  const exports = new EventEmitter();
  const collector = createServer((request, response) => {
    request.on("data", (chunk: Buffer) => {
      exported = Buffer.concat([exported, chunk]);
      exports.emit("export");
    });
    request.on("end", () => response.writeHead(200, { "content-type": "application/grpc", "grpc-status": "0" }).end());
  });
  await once(collector.listen(0, "127.0.0.1"), "listening");
  t.after(() => void collector.close());
  const endpoint = `http://127.0.0.1:${(collector.address() as AddressInfo).port}`;
  await using cluster = await TestCluster.start({ serverArguments: ["--otlp-endpoint", endpoint] });
  const client = cluster.client();

  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  const span = { traceId: "0af7651916cd43dd8448eb211c80319c", spanId: "b7ad6b7169203331", traceFlags: 1 };
  const arrived = (): boolean => [span.traceId, span.spanId].every((id) => exported.includes(id, 0, "hex"));
  // The server drops spans whose export times out, so the request is repeated.
  for (const deadline = Date.now() + 120_000; !arrived() && Date.now() < deadline;) {
    await context.with(trace.setSpanContext(context.active(), span), () => client.put("key", ""));
    await once(exports, "export", { signal: AbortSignal.timeout(10_000) }).catch(() => {});
  }
  assert.ok(arrived());
});

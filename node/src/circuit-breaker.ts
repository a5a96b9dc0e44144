/** Keeps an outage from delaying every request of an application by a timeout. */

import { setTimeout as pause } from "node:timers/promises";
import type { Client } from "./client.js";
import { DEngineError } from "./error.js";
import { isOutageCode } from "./generated/codes.js";

const PROBE_PAUSE_MS = 100;

/** The error after which a client has had no response. */
const outages = new WeakMap<Client, DEngineError>();

/** Sends a request for `key`. After a timeout, it fails at once until a probe in the background gets a response. */
export async function unlessDown<T>(client: Client, key: string, request: () => Promise<T>): Promise<T> {
  const cause = outages.get(client);
  if (cause !== undefined) {
    const message = `the cluster has not responded since this error: ${cause.message}`;
    throw new DEngineError("Unavailable", "notApplied", message, { cause });
  }
  try {
    return await request();
  } catch (error) {
    if (isOutage(error) && !outages.has(client)) {
      outages.set(client, error);
      void probe(client, key);
    }
    throw error;
  }
}

/** Ends with any response, or when the client is closed. The process can exit during a pause. */
async function probe(client: Client, key: string): Promise<void> {
  do await pause(PROBE_PAUSE_MS, undefined, { ref: false });
  while (await client.get(key, { consistency: "linearizable" }).then(() => false, isOutage));
  outages.delete(client);
}

function isOutage(error: unknown): error is DEngineError {
  return error instanceof DEngineError && isOutageCode(error.code);
}

/** Passes the library's log records to a logger. */

import * as pb from "./generated/messages.js";
import type { Logger } from "./options.js";
import { decode, type Queue } from "./queue.js";

const WARNINGS: Logger = { info() {}, warn: (text) => console.warn(`d-engine: ${text}`) };

/** Logs until the client is closed. It keeps neither the process nor the client alive. */
export async function logNotices(queue: Queue, logger = WARNINGS): Promise<void> {
  try {
    for (;;) log(logger, await queue.call(undefined, pb.requests.nextNotice, undefined, pb.readNoticed, {}, false));
  } catch {
    await queue.closed;
  }
  // Closing may have warned of more.
  for (let left = queue.native.takeNotice(); left !== null; left = queue.native.takeNotice()) {
    log(logger, decode(left, pb.readNoticed));
  }
}

function log(logger: Logger, { warning, text }: pb.Noticed): void {
  try {
    logger[warning ? "warn" : "info"](text);
  } catch {
    // A failing logger must not end the process.
  }
}

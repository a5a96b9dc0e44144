/** Logs the events of a client that belong to no request. */

import * as pb from "./generated/messages.js";
import type { Logger } from "./options.js";
import { type Queue, whenAccepted } from "./queue.js";

/** Logs until the client is closed, without keeping the process alive. */
export async function logNotices(queue: Queue, logger: Logger): Promise<void> {
  const next = (): Promise<pb.Noticed> =>
    queue.call(undefined, pb.requests.nextNotice, undefined, pb.readNoticed, {}, false);
  while (!queue.isClosed) {
    try {
      const { kind, node, address, term, lease, text } = await whenAccepted(next);
      if (kind === "leader") logger.info(`the leader is node ${node} at ${address}, in term ${term}`);
      if (kind === "watchResumed") logger.info("a watch resumed after an interruption; no event was lost");
      if (kind === "leaseLost") logger.warn(`lease ${lease} was lost: its holder's lossReason says why`);
      if (kind === "registration") logger.warn(text);
    } catch {
      // The client was closed, or the logger failed. Neither may end the process.
    }
  }
}

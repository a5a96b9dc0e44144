/** The history of keys. */

import type { Buffer } from "node:buffer";
import * as pb from "./generated/messages.js";
import { followedBounds, type Keys } from "./keys.js";
import type { ReadOptions } from "./options.js";
import type { Scope } from "./scope.js";
import type { Bytes } from "./wire.js";

/** The options of `history`. Its `revision` is the newest one whose changes are returned, and may have been compacted. */
export interface HistoryOptions extends ReadOptions {
  /** Return only the changes after this revision. Default: all changes. */
  readonly afterRevision?: bigint | undefined;
  /** The maximum number of changes. Default: no limit. */
  readonly limit?: number | undefined;
}

/** The options of `historyPage`. `limit` is the size of the page. */
export interface HistoryPageOptions extends HistoryOptions {
  /** The `cursor` of the previous page. Default: the first page. */
  readonly cursor?: string | undefined;
}

/** One put or deletion in the history of a key. Only a change that a history rule has kept has a time and an author. */
export interface KeyChange {
  readonly key: Buffer;
  /** The revision of the change, shared by all changes of a transaction. */
  readonly revision: bigint;
  /** The version that a put wrote, or `undefined` for a deletion. */
  readonly kv: pb.KeyValue | undefined;
  /** The version before the change, or `undefined` if the key did not exist. */
  readonly previous: pb.KeyValue | undefined;
  /** The leader's wall clock. It never decreases from one revision to the next. */
  readonly time: Date | undefined;
  /** The user, or else the name in the client's certificate. It is `undefined` if there was neither, as for an expiry. */
  readonly author: string | undefined;
  /** Whether a rule has kept the change, and it is a deletion by the expiry of a lease or a TTL. */
  readonly expired: boolean;
}

/** Where the history of some keys begins. Older changes may be missing. */
export interface HistoryBegin {
  /** No change after this revision is missing. It is 0 if none is missing at all. */
  readonly revision: bigint;
  /** No change after this time is missing. It is `undefined` unless history rules cover all of the keys. */
  readonly time: Date | undefined;
}

/** One page of a history. Only the last page can be empty. */
export interface HistoryPage {
  /** The responding node. */
  readonly header: pb.ResponseHeader;
  /** The revision up to which the history is read, which is the same for all pages. */
  readonly revision: bigint;
  /** The changes, newest first. */
  readonly changes: KeyChange[];
  /** Where the history begins. That of the last page holds for all pages together. */
  readonly begin: HistoryBegin;
  /** Where the next page begins, as opaque text that is safe in a URL. It is `undefined` on the last page. */
  readonly cursor: string | undefined;
}

/** The changes of keys, newest first. Each loop reads them anew, and keeps one page in memory. */
export class History implements AsyncIterable<KeyChange> {
  readonly #readPage: (cursor: string) => Promise<HistoryPage>;
  #begin: HistoryBegin | undefined;

  /** @internal */
  constructor(readPage: (cursor: string) => Promise<HistoryPage>) {
    this.#readPage = readPage;
  }

  /**
   * Returns where the history begins, even if it has no changes. The oldest changes may be dropped at any time, so ask
   * after the loop: the result then holds for the changes of that loop. Before a loop, it sends a request.
   */
  async begin(): Promise<HistoryBegin> {
    return this.#begin ?? (await this.#readPage("")).begin;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<KeyChange, void, undefined> {
    for (let cursor: string | undefined = ""; cursor !== undefined;) {
      const page: HistoryPage = await this.#readPage(cursor);
      this.#begin = page.begin;
      yield* page.changes;
      cursor = page.cursor;
    }
  }
}

/** Reads the page at `cursor`, which is empty for the first. */
export async function historyPage(
  scope: Scope,
  keys: Keys | Bytes,
  options: HistoryOptions,
  paging: Pick<pb.ReadHistory, "cursor" | "limitPerPage">,
): Promise<HistoryPage> {
  const { afterRevision, limit } = options;
  const request = { range: followedBounds(keys), read: options, afterRevision, limit, ...paging };
  const page = await scope.call(pb.requests.historyPage, request, pb.readHistoryPage, options);
  const begin = page.begin as pb.HistoryBegin;
  return {
    ...page,
    changes: page.changes.map(keyChange),
    begin: { revision: begin.revision, time: optionalDate(begin.timeUnixMs) },
    cursor: page.cursor || undefined,
  };
}

function keyChange({ timeUnixMs, author, ...rest }: pb.KeyChange): KeyChange {
  return { ...rest, time: optionalDate(timeUnixMs), author: author || undefined };
}

function optionalDate(unixMs: number): Date | undefined {
  return unixMs === 0 ? undefined : new Date(unixMs);
}

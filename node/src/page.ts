/** One page of a range, for applications that page by themselves. */

import type * as pb from "./generated/messages.js";
import type { ReadOptions } from "./options.js";
import type { RangeOptions } from "./txn.js";

/** The options of `rangePage`. `limit` is the size of the page. */
export interface RangePageOptions extends RangeOptions, ReadOptions {
  /** The `cursor` of the previous page. Default: the first page. */
  readonly cursor?: string | undefined;
}

/** One page of a range. */
export class RangePage {
  /** The responding node. */
  readonly header: pb.ResponseHeader;
  /** The revision of the header. */
  readonly revision: bigint;
  /** The keys of this page. */
  readonly kvs: pb.KeyValue[];
  /** Where the next page begins, as opaque text that is safe in a URL. It is `undefined` on the last page. */
  readonly cursor: string | undefined;

  /** @internal */
  constructor({ header, revision, kvs, cursor }: pb.Page) {
    this.header = header;
    this.revision = revision;
    this.kvs = kvs;
    this.cursor = cursor || undefined;
  }
}

/** One page of a range, for applications that page by themselves. */

import { removed } from "./error.js";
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

  /** @internal A loop would take `undefined` for the last page. */
  get more(): never {
    throw removed("`more` in a page", "test whether its `cursor` is set");
  }

  /** @internal */
  get next(): never {
    throw removed("`next` in a page", "pass its `cursor` to `rangePage`");
  }

  /** @internal */
  get count(): never {
    throw removed("`count` in a page", "call the client's `count`");
  }
}

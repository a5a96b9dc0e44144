/** The names of each method's options. JavaScript would ignore any other name, and so do what was not asked for. */

import { DEngineError, invalid } from "./error.js";
import { type CallOptions, duration } from "./options.js";

const CALL = ["timeoutMs", "signal"];
const READ = ["consistency", "minRevision", "revision", ...CALL];
const PUT = ["lease", "ttlMs", "returnPrevious"];
const INCREMENT = ["min", "max", "ttlMs"];
const RANGE = ["limit", "descending", "keysOnly"];
const HISTORY = ["afterRevision", "limit", ...READ];
const WATCH = ["previous", "progress", ...CALL];
const LOCK = ["ttlMs", "label", "value", ...CALL];
const ONCE = ["ttlMs", "label", "overlap", "takeover", "manual", "nextTime", "retentionMs", ...CALL];

/** By what the messages call a method, or a group of methods with the same options. */
const NAMES = {
  "this method": [],
  "this request": CALL,
  "a read": READ,
  deleteRange: ["returnPrevious", ...CALL],
  "a new lease": ["id", ...CALL],
  "a lock": ["permits", ...LOCK],
  semaphore: LOCK,
  "a campaign": ["ttlMs", ...CALL],
  keepLeading: ["ttlMs", "signal"],
  once: ONCE,
  finish: CALL,
  register: ["ttlMs", ...CALL],
  put: [...PUT, "ifRevision", "ifAbsent", ...CALL],
  delete: ["returnPrevious", "ifRevision", ...CALL],
  "a conditional put": ["ifRevision", "ifAbsent", "lease", "ttlMs", ...CALL],
  "a conditional deletion": ["ifRevision", ...CALL],
  update: ["ttlMs", ...CALL],
  increment: [...INCREMENT, ...CALL],
  compareAndSwap: ["lease", "ttlMs", ...CALL],
  range: [...RANGE, "throughCompaction", ...READ],
  rangePage: [...RANGE, "cursor", ...READ],
  history: HISTORY,
  historyPage: ["cursor", ...HISTORY],
  watch: ["fromRevision", "noPuts", "noDeletes", "keysOnly", ...WATCH],
  watchFromSnapshot: WATCH,
  cache: ["lazy", ...CALL],
  leases: ["consistency", ...CALL],
  leaseTimeToLive: ["keys", ...CALL],
  close: ["timeoutMs"],
  "a transaction": ["compare", "then", "otherwise"],
  "a put in a transaction": PUT,
  "a deletion in a transaction": ["returnPrevious"],
  "an increment in a transaction": INCREMENT,
  "a range in a transaction": RANGE,
  // What `Condition` and `Operation` return. An application may write these objects itself, or add to them.
  "a condition": ["key", "relation", "value", "version", "createRevision", "modRevision", "lease"],
  "an operation": ["put", "get", "range", "delete", "deleteRange", "increment", "txn"],
  "the operation put": ["key", "value", ...PUT],
  "the operation get": ["key"],
  "the operation range": ["range", "limit", "order", "keysOnly", "countOnly"],
  "the operation delete": ["key", "returnPrevious"],
  "the operation deleteRange": ["range", "returnPrevious"],
  "the operation increment": ["key", "delta", ...INCREMENT],
  OnceCoordinator: ["logger", "getTasks", ...ONCE],
  "a test cluster": ["nodes", "settings", "serverArguments", "clientOptions"],
} satisfies Record<string, readonly string[]>;

/** Returns `options`. It throws `InvalidArgument` for an option that `subject` lacks, or a wrong timeout or signal. */
export function checked<T extends object>(options: T, subject: keyof typeof NAMES = "this request"): T {
  const known: readonly string[] = NAMES[subject];
  // A timeout or a signal in place of the options has no names to reject.
  if (typeof options !== "object" || options === null || Array.isArray(options) || "aborted" in options) {
    throw invalid(`the options of ${subject}`, `an object such as { ${known.join(", ")} }`, options);
  }
  for (const name in options) {
    if (known.includes(name)) continue;
    const message = `${subject} has no option ${JSON.stringify(name)}; it has ${known.join(", ") || "none"}`;
    throw new DEngineError("InvalidArgument", "notApplied", message);
  }
  const { timeoutMs, signal, descending, lazy } = options as CallOptions & { descending?: unknown; lazy?: unknown };
  // The writer checks the other flags.
  if (descending !== undefined && typeof descending !== "boolean")
    throw invalid("descending", "true or false", descending);
  if (lazy !== undefined && typeof lazy !== "boolean") throw invalid("lazy", "true or false", lazy);
  if (timeoutMs !== undefined) duration(timeoutMs, "timeoutMs");
  // Not `instanceof`, since test runners and polyfills have classes of their own.
  if (signal !== undefined && (typeof signal?.aborted !== "boolean" || typeof signal.addEventListener !== "function")) {
    throw invalid("signal", "an AbortSignal", signal);
  }
  return options;
}

/** The options in an argument that is an index if the function is the callback of `map`. */
export function unlessIndex<T extends object>(options: T | number): Partial<T> {
  return typeof options === "number" ? {} : options;
}

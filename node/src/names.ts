/**
 * Finds the options that a method does not have. Programs share one object of options between requests, so an unknown
 * option is an error only if it asks for another result than the request gives. Any other causes one warning.
 */

import { DEngineError } from "./error.js";

// What an option asks for, in the spellings of this and similar clients. Names are matched in lower case, without "_".
const EXPIRY = /ttl|timetolive|^expir|^[ep]x(at)?$|^maxage|^window/;
const LEASE = /^(with)?lease/;
const CONDITION = /^(if|onlyif|when|compare|expect)|^([nx]x|cas|version|(mod|create)revision|prev(value|exist|index))$/;
const PREVIOUS = /^(with|return|get)?prev/;
const RANGE = /prefix$|^(recurs(e|ive)|(range)?(start|end)|fromkey|namespace)$/;
const LIMIT = /^(limit|count|offset|max(keys|results|count)?)$/;
const ORDER = /^(desc(ending)?|reversed?|order(by)?|sort.*)$/;
const REVISION = /revision$|^(min|at|from|start)?rev$|^(from|since|after)$/;
const FRESHNESS = /^(consisten|lineari[sz]able|quorum)/;
const BOUND = /^(min|max)(imum|value)?$|^(limit|by|delta|initial(value)?)$/;
const FILTER = /^(no|only)(put|delete)s?$|^(put|delete)s?only$|^(only|filters?)$/;
const PERMITS = /^(max)?(permits?|holders)$|^(limit|concurrency)$/;
const RUN_POLICY = /overlap|takeover/;
const NO_WAIT = /^(timeout|(no)?wait|blocking|now|ifavailable)$/;

interface Rule {
  readonly known: readonly string[];
  readonly rejected: readonly RegExp[];
}

const call = ({ known, rejected }: Rule): Rule => ({ known: [...known, "timeoutMs", "signal"], rejected });
const read = ({ known, rejected }: Rule): Rule =>
  call({ known: [...known, "consistency", "minRevision", "revision"], rejected: [...rejected, REVISION, FRESHNESS] });

const put: Rule = { known: ["lease", "ttlMs", "returnPrevious"], rejected: [EXPIRY, LEASE, CONDITION, PREVIOUS] };
const deletion: Rule = { known: ["returnPrevious"], rejected: [CONDITION, PREVIOUS, RANGE, LIMIT] };
const increment: Rule = { known: ["min", "max", "ttlMs"], rejected: [EXPIRY, LEASE, CONDITION, BOUND] };
const range: Rule = { known: ["limit", "descending", "keysOnly"], rejected: [RANGE, LIMIT, ORDER, REVISION] };
const watch: Rule = { known: ["previous", "progress"], rejected: [RANGE, REVISION, PREVIOUS, FILTER] };
const campaign: Rule = { known: ["ttlMs"], rejected: [EXPIRY, LEASE, PERMITS, NO_WAIT] };

/** By what the messages call a method, or a group of methods with the same options. */
const RULES = {
  "this request": call({ known: [], rejected: [] }),
  "a read": read({ known: [], rejected: [RANGE] }),
  "a deletion": call(deletion),
  "a new lease": call({ known: ["id"], rejected: [LEASE] }),
  "a lock": call({ ...campaign, known: ["ttlMs", "permits", "label", "value"] }),
  "a campaign": call(campaign),
  keepLeading: { known: ["ttlMs", "signal"], rejected: [...campaign.rejected, /^timeout/] },
  once: call({
    known: ["ttlMs", "label", "overlap", "takeover", "manual", "nextTime", "retentionMs"],
    rejected: [...campaign.rejected, RUN_POLICY],
  }),
  register: call({ known: ["ttlMs"], rejected: [EXPIRY, LEASE, CONDITION, NO_WAIT] }),
  put: call(put),
  increment: call(increment),
  compareAndSwap: call({ ...put, known: ["lease"] }),
  range: read({ ...range, known: [...range.known, "throughCompaction"] }),
  rangePage: read(range),
  txn: read({ known: [], rejected: [EXPIRY, LEASE, CONDITION] }),
  watch: call({ ...watch, known: [...watch.known, "fromRevision", "noPuts", "noDeletes", "keysOnly"] }),
  watchFromSnapshot: call(watch),
  cache: call({ known: ["lazy"], rejected: [RANGE, REVISION] }),
  "the watch of a cache": call({ known: [], rejected: [RANGE, REVISION, FILTER] }),
  leases: call({ known: ["consistency"], rejected: [FRESHNESS] }),
  leaseTimeToLive: call({ known: ["keys"], rejected: [/keys$/] }),
  close: { known: ["timeoutMs"], rejected: [] },
  "a put in a transaction": put,
  "a deletion in a transaction": deletion,
  "an increment in a transaction": increment,
  "a range in a transaction": range,
  "a test cluster": { known: ["nodes", "serverArguments"], rejected: [] },
} satisfies Record<string, Rule>;

/** Bounds the memory and the output of a program that passes its data as options. */
const WARNINGS_MAX = 100;
const warned = new Set<string>();

/** Returns `options`, after it has rejected or reported each one that is set and that `subject` does not have. */
export function checked<T extends object>(options: T, subject: keyof typeof RULES = "this request"): T {
  // A request rejects these in `checkCallOptions`. `keys.map(Operation.delete)` passes an index, which is harmless.
  if (typeof options !== "object" || options === null) return options;
  const { known, rejected }: Rule = RULES[subject];
  for (const name of Object.keys(options)) {
    if (known.includes(name) || (options[name as keyof T] ?? undefined) === undefined) continue;
    const message = `${subject} has no option ${JSON.stringify(name)}; it has ${known.join(", ")}`;
    const spelling = name.toLowerCase().replaceAll("_", "");
    if (rejected.some((meaning) => meaning.test(spelling))) {
      throw new DEngineError("InvalidArgument", "notApplied", message);
    }
    if (warned.has(message) || warned.size >= WARNINGS_MAX) continue;
    warned.add(message);
    process.emitWarning(`d-engine ignores an option: ${message}`, { code: "D_ENGINE_UNKNOWN_OPTION" });
  }
  return options;
}

/** The driver for the conformance suite, which `tests/conformance/README.md` describes. */

import { AsyncResource } from "node:async_hooks";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { context, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import * as d from "d-engine";

// biome-ignore lint/suspicious/noExplicitAny: JSON from the runner, whose schema the runner checks
type Json = any;

const ABILITIES =
  "cancel history jobs lead lease_id namespace readiness secrets stop update_key without_session write_if";

const clients = new Map<string, d.Client>();
const calls = new Map<number, AbortController>();
const opened: Json[] = [undefined];
/** What ends the block of something that is held, and returns the outcome of the block. */
const blocks = new Map<d.Leased, (failure?: Error) => Promise<void>>();
/** Continues the body of a block. */
const bodies = new Map<d.Leased, AsyncResource>();

const bytes = (text = ""): Buffer => Buffer.from(text, "latin1");
const big = (number?: number | string): bigint | undefined => (number === undefined ? undefined : BigInt(number));
const keys = ({ all, prefix, start, end }: Json): d.Keys =>
  all ? { all } : prefix === undefined ? { start: bytes(start), end: bytes(end) } : { prefix: bytes(prefix) };
const camel = (name: string): Json => name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
const snake = (name: string): string => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
const keep = (resource: unknown): number => opened.push(resource) - 1;
const held = (lock: d.Lock | d.JobRun): Json => ({ handle: keep(lock), ...lock.token, lease: lock.lease });

/** Runs `work` in the span of a `traceparent` header, if there is one. */
function inSpan<T>(traceparent: string | undefined, work: () => T): T {
  if (traceparent === undefined) return work();
  // It has no effect the second time.
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  const [, traceId = "", spanId = "", flags] = traceparent.split("-");
  return context.with(trace.setSpanContext(context.active(), { traceId, spanId, traceFlags: Number(flags) }), work);
}

/** Starts a block such as `withLock`, and returns what it holds. */
function enter<H extends d.Leased>(block: (work: d.Work<H, void>) => Promise<void>): Promise<H> {
  return new Promise((entered, failed) => {
    const outcome = block(
      (held) =>
        new Promise((leave, fail) => {
          bodies.set(held, new AsyncResource("block"));
          blocks.set(held, (failure) => {
            blocks.delete(held);
            if (failure) fail(failure);
            else leave();
            return outcome;
          });
          entered(held);
        }),
    );
    outcome.catch(failed);
  });
}

/** Waits for the signal alone, since every question to `held` would bring the signal up to date. */
async function lost(held: d.Leased, call: d.CallOptions): Promise<void> {
  const { signal } = held;
  const timeout = call.timeoutMs === undefined ? [] : [AbortSignal.timeout(call.timeoutMs)];
  const signals = [signal, call.signal ?? signal, ...timeout];
  if (!signal.aborted) await Promise.race(signals.map((each) => once(each, "abort")));
  const wasAborted = signal.aborted;
  await held.lost({ ...call, timeoutMs: 0 });
  if (!wasAborted) throw new d.DEngineError("DeadlineExceeded", "notApplied", "the signal did not abort");
}

async function lead(client: d.Client, args: Json, signal: AbortSignal | undefined): Promise<Json> {
  let terms = 0;
  async function work({ lease, signal: stop }: d.Leadership): Promise<boolean> {
    await client.put(bytes(args.key), `${++terms}`, { lease });
    const step = args.work[terms - 1] ?? args.work.at(-1);
    if (step === "fail") throw new Error("planned failure");
    if (step === "finish") return true;
    if (!stop.aborted) await once(stop, "abort");
    return true;
  }
  try {
    const election = client.election(bytes(args.name));
    const finished = await election.keepLeading(bytes(args.value), work, { ttlMs: args.ttl_ms || undefined, signal });
    return { terms, finished: finished ?? false };
  } catch (error) {
    if ((error as d.DEngineError).code !== "Cancelled") throw error;
    return { terms, finished: false };
  }
}

async function updateKey(client: d.Client, args: Json, call: d.CallOptions): Promise<Json> {
  const [key, failure] = [bytes(args.key), new Error("planned failure")];
  let calls = 0;
  async function work(current: d.KeyValue | undefined): Promise<d.Change> {
    if (++calls <= (args.interfere ?? 0)) await client.put(key, "x");
    if (args.work === "fail") throw failure;
    if (args.work === "append") return Buffer.concat([current?.value ?? bytes(), bytes(args.value)]);
    return args.work === "delete" ? d.DELETE : d.KEEP;
  }
  try {
    const { revision, changed, kv } = await client.update(key, work, { ...call, ttlMs: args.ttl_ms || undefined });
    return { revision, changed, kv, calls };
  } catch (error) {
    if (error !== failure) throw error;
    return { revision: 0, changed: false, kv: undefined, calls };
  }
}

function runOf({ scheduled, started, ended, token, ...rest }: d.RunRecord, skipReason = ""): Json {
  const times = { scheduledMs: Number(scheduled), startedMs: Number(started), endedMs: Number(ended ?? 0) };
  return { ...rest, ...times, revision: token.revision, skipReason };
}

function tokens(args: Json): Json {
  try {
    const [token, other] = [d.FencingToken.parse(args.text), d.FencingToken.parse(args.other)];
    return { valid: true, text: `${token}`, order: Number(token > other) - Number(token < other) };
  } catch {
    return { valid: false, text: "", order: 0 };
  }
}

/** The arguments that the client does not take as options. */
const POSITIONAL = "key keys value start end prefix all expected delta name now block traceparent scheduledMs".split(
  " ",
);

/** The arguments as options of the client. */
function optionsOf(args: Json): Json {
  const options = Object.fromEntries(Object.entries(args).map(([name, value]) => [camel(name), value]));
  for (const name of ["lease", "revision", "minRevision", "fromRevision", "afterRevision", "ifRevision", "min", "max"])
    options[name] = big(options[name]);
  for (const name of POSITIONAL) delete options[name];
  // The client rejects an option that the method lacks, even without a value.
  const all = {
    ...options,
    ttlMs: args.ttl_ms || undefined,
    consistency: args.consistency || undefined,
    ifAbsent: args.if_absent || undefined,
  };
  return Object.fromEntries(Object.entries(all).filter(([, value]) => value !== undefined));
}

function txnOf({ compare = [], then = [], otherwise = [] }: Json): d.Txn {
  const condition = (args: Json): d.Condition => {
    const [key, relation] = [bytes(args.key), camel(args.relation)];
    const target = ["version", "create_revision", "mod_revision", "lease"].find((name) => name in args);
    if (target === undefined) return d.Condition.value(key, relation, bytes(args.value));
    return d.Condition[camel(target) as "version"](key, relation, BigInt(args[target]));
  };
  const operation = (named: Json): d.Operation => {
    const [name, args]: Json = Object.entries(named)[0];
    if (name === "txn") return d.Operation.txn(txnOf(args));
    if (name === "put") return d.Operation.put(bytes(args.key), bytes(args.value), optionsOf(args));
    if (name === "increment") return d.Operation.increment(bytes(args.key), args.delta, optionsOf(args));
    if (name.endsWith("range")) return d.Operation[camel(name) as "range"](keys(args), optionsOf(args));
    return d.Operation[name as "delete"](bytes(args.key), optionsOf(args));
  };
  return { compare: compare.map(condition), then: then.map(operation), otherwise: otherwise.map(operation) };
}

/** The fields that the suite has for the result of an operation. */
function result(name: string, response: Json): Json {
  const { kv, kvs, previous, lease, deleted, succeeded, results } = response;
  if (name === "put") return { previous, lease };
  if (name === "get") return { kv };
  if (name === "increment") return { value: response.value };
  if (name === "range") return { kvs };
  if (name.startsWith("delete")) return { deleted: Number(deleted), previous: [previous ?? []].flat() };
  const each = ([kind, inner]: Json): Json => ({ [kind.replace("Range", "")]: result(kind, inner) });
  return { succeeded, results: results.flatMap(Object.entries).map(each) };
}

function historyOf(changes: d.KeyChange[], begin: d.HistoryBegin): Json {
  const timed = ({ time, ...rest }: Json): Json => ({ ...rest, timeMs: Number(time ?? 0) });
  return { changes: changes.map((change) => timed({ ...change, author: change.author ?? "" })), begin: timed(begin) };
}

async function request(client: d.Client, name: string, args: Json, call: d.CallOptions): Promise<Json> {
  const options = { ...optionsOf(args), ...call };
  const [key, value, resource] = [bytes(args.key), bytes(args.value), opened[args.handle]];
  const pick = (response: Json, ...names: string[]): Json => Object.fromEntries(names.map((it) => [it, response[it]]));
  const revised = (response: { revision: bigint }): Json => ({
    revision: response.revision,
    ...result(name, response),
  });
  const requests: Record<string, () => Promise<Json>> = {
    put: async () => revised(await inSpan(args.traceparent, () => client.put(key, value, options))),
    get: async () => revised(await client.get(key, options)),
    get_many: async () => pick(await client.getMany(args.keys.map(bytes), options), "revision", "kvs"),
    get_values: async () => pick(await client.getMany(args.keys.map(bytes), options), "values"),
    range: async () => {
      const kvs = [];
      for await (const kv of client.range(keys(args), options)) kvs.push(kv);
      return { kvs };
    },
    range_page: async () => {
      const { kvs, cursor = "" } = await client.rangePage(keys(args), options);
      return { kvs, cursor };
    },
    history: async () => {
      const history = client.history("key" in args ? key : keys(args), options);
      const changes = [];
      for await (const change of history) changes.push(change);
      return historyOf(changes, await history.begin());
    },
    history_page: async () => {
      const { changes, begin, cursor = "" } = await client.historyPage("key" in args ? key : keys(args), options);
      return { ...historyOf(changes, begin), cursor };
    },
    count: async () => ({ count: await client.count(keys(args), options) }),
    delete: async () => revised(await client.delete(key, options)),
    delete_range: async () => revised(await client.deleteRange(keys(args), options)),
    compare_and_swap: async () => {
      const expected = typeof args.expected === "string" ? bytes(args.expected) : null;
      return pick(await client.compareAndSwap(key, expected, value, options), "revision", "succeeded", "current");
    },
    put_if: async () => pick(await client.put(key, value, options), "revision", "succeeded", "current"),
    delete_if: async () => pick(await client.delete(key, options), "revision", "succeeded", "current"),
    update_key: () => updateKey(client, args, call),
    increment: async () => revised(await client.increment(key, big(args.delta), options)),
    txn: async () => revised(await client.txn(txnOf(args), call)),
    lease_grant: async () =>
      pick(await client.grantLease(args.ttl_ms, { ...call, id: options.lease }), "lease", "ttlMs"),
    lease_renew: async () => pick(await client.renewLease(options.lease, call), "lease", "ttlMs"),
    lease_revoke: async () => pick(await client.revokeLease(options.lease, call), "revision", "deleted"),
    lease_time_to_live: async () => {
      const status = await client.leaseTimeToLive(options.lease, { ...call, keys: true });
      return pick(status, "lease", "ttlMs", "remainingMs", "keyCount", "keys");
    },
    watch: async () => {
      const watch = await client.watch(keys(args), options);
      return { handle: keep(watch), revision: watch.cursor };
    },
    next: async () => {
      const { revision, events }: d.Update = await resource.next(call);
      const deleted = (event: d.WatchEvent): Json => ({ ...event, kv: pick(event.kv, "key", "modRevision") });
      return { revision, events: events.map((event) => (event.kind === "put" ? event : deleted(event))) };
    },
    keep_lease: async () => {
      const lease = await (args.block
        ? enter<d.KeptLease>((work) => client.withLease(args.ttl_ms, work, call))
        : client.keepLease(args.ttl_ms, call));
      return { handle: keep(lease), lease: lease.id, ttlMs: lease.ttlMs };
    },
    lock: async () => {
      if (args.block && args.now) {
        const scope = async (work: d.Work<d.Lock, void>): Promise<void> => {
          await using lock = await client.lockNow(bytes(args.name), options);
          await work(lock);
        };
        return held(await enter(scope));
      }
      if (args.block) return held(await enter((work) => client.withLock(bytes(args.name), work, options)));
      const { permits, ...others } = options;
      if (permits && !args.now) return held(await client.semaphore(bytes(args.name), permits, others));
      return held(await client[args.now ? "lockNow" : "lock"](bytes(args.name), options));
    },
    campaign: async () => {
      const election = client.election(bytes(args.name));
      if (args.block) return held(await enter((work) => election.withLeadership(value, work, options)));
      return held(await election.campaign(value, options));
    },
    lead: () => lead(client, args, call.signal),
    once: async () => {
      const result = await client.once(args.name, new Date(args.scheduled_ms), options);
      if (result.won && args.block) await enter<d.JobRun>((work) => result.execute(work));
      const run = runOf(result.record, result.won ? "" : result.reason);
      return { ...(result.won ? held(result) : { handle: 0, lease: 0 }), run };
    },
    jobs: async () => ({
      jobs: (await client.jobs(args.name, call)).map((job) => ({
        name: job.name,
        run: runOf(job.lastRun),
        lastSuccessMs: Number(job.lastSuccess ?? 0),
        missed: job.missed.map(({ scheduled, reason }) => ({ scheduledMs: Number(scheduled), reason })),
      })),
    }),
    lock_status: async () => {
      const { holders, waiters } = await client.lockStatus(bytes(args.name), call);
      const flat = ({ token, ...rest }: d.LockClaimant): Json => ({ ...rest, ...token });
      return { holders: holders.map(flat), waiters: waiters.map(flat) };
    },
    readiness: () => client.readiness(call),
    finish: async () => {
      const failure = args.failed ? new Error(args.error) : undefined;
      const leave = blocks.get(resource);
      if (!args.block && !leave) return await resource.finish(failure, call);
      try {
        await (leave?.(failure) ?? resource.execute(() => failure && Promise.reject(failure)));
      } catch (error) {
        if (error !== failure) throw error;
      }
    },
    proclaim: () => resource.proclaim(value, call),
    leader: async () => {
      const leader = await client.election(bytes(args.name)).leader(call);
      return { present: leader !== undefined, value: leader?.value ?? "", epoch: 0, revision: 0, ...leader?.token };
    },
    lost: () => lost(resource, call),
    stopped: () => lost(resource, call),
    state: async () => ({
      held: !resource.signal.aborted,
      state: snake(resource.state === "lost" ? resource.lossReason : resource.state),
    }),
    token: async () => tokens(args),
    release: () =>
      blocks.get(resource)?.() ?? (resource.close ?? resource.abandon ?? resource.release).call(resource, call),
    register: async () => ({ handle: keep(await client.register(key, value, options)) }),
    update: () => resource.update(value),
    wait_registered: () => resource.waitRegistered(call),
    registration_state: async () => {
      let { state } = resource;
      if (args.until) for await (state of resource.states(call)) if (state === args.until) break;
      const { error }: d.Registration = resource;
      return { state, code: error?.number ?? 0 };
    },
    cache: async () => ({ handle: keep(await client.cache(keys(args), options)) }),
    cached: async () => {
      if (args.wait) await resource.waitLoaded(call);
      return {
        kvs: args.key === undefined ? resource.range() : [resource.get(key) ?? []].flat(),
        loaded: resource.isLoaded,
      };
    },
    watch_cache: async () => ({ handle: keep(await resource.watch(call)) }),
  };
  const send = requests[name];
  if (send === undefined) throw new Error(`no operation is called ${name}`);
  return await send();
}

async function execute({ id, do: name, client: clientName, timeout_ms, with: args = {} }: Json): Promise<Json> {
  const client = clients.get(clientName) as d.Client;
  if (name === "hello") return { schema: 1, can: ABILITIES.split(" ") };
  if (name === "exit") process.exit(0);
  if (name === "open") {
    const { endpoints, call_timeout_ms, only_endpoints, without_session, tls, user, password } = args;
    const files = { tlsCaFile: tls?.ca_file, tlsCertFile: tls?.cert_file, tlsKeyFile: tls?.key_file };
    const options = { endpoints, onlyEndpoints: only_endpoints, sessions: !without_session, user, password, ...files };
    const [callTimeoutMs, followRestore] = [call_timeout_ms || undefined, args.follow_restore];
    const pems = { tlsCaPem: tls?.ca_pem, tlsCertPem: tls?.cert_pem, tlsKeyPem: tls?.key_pem };
    const all = { ...options, ...pems, callTimeoutMs, followRestore, passwordFile: args.password_file };
    clients.set(clientName, args.connect ? await d.Client.connect(all) : new d.Client(all));
  } else if (name === "close" && args.namespace !== undefined) {
    await using _ = client.namespace(bytes(args.namespace));
  } else if (name === "close") {
    const close = (): Promise<boolean> => client.close({ timeoutMs: args.within_ms });
    await (bodies.get(opened[args.inside])?.runInAsyncScope(close) ?? close());
  } else if (name === "cancel") {
    calls.get(args.id)?.abort();
  } else if (name === "idle") {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, args.ms);
  } else {
    const controller = new AbortController();
    calls.set(id, controller);
    return await request(client, name, args, { signal: controller.signal, timeoutMs: timeout_ms || undefined });
  }
}

/** `JSON.stringify` with the suite's forms of names, bytes and 64-bit numbers. */
function encode(value: Json): string {
  if (typeof value === "bigint") return `${value}`;
  if (Buffer.isBuffer(value)) return JSON.stringify(value.toString("latin1"));
  if (Array.isArray(value)) return `[${value.map(encode).join()}]`;
  if (typeof value !== "object") return JSON.stringify(value ?? null);
  return `{${Object.entries(value).map(([name, field]) => `"${snake(name)}":${encode(field)}`)}}`;
}

async function respond(line: string): Promise<void> {
  // Long numbers become strings, which `JSON.parse` does not round.
  const command = JSON.parse(
    line.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|(-?\d{16,})/g, (all, long) => (long ? `"${all}"` : all)),
  );
  try {
    console.log(encode({ id: command.id, answer: (await execute(command)) ?? {} }));
  } catch (error) {
    if (!(error instanceof d.DEngineError)) throw error;
    const { message, revision = 0, isPermissionDenied: permissionDenied, isRetryable: retryable } = error;
    const [code, outcome] = [error.number, { notApplied: 1, applied: 2, unknown: 3 }[error.outcome]];
    const cause = error.errorCause ? d.CAUSE_NUMBERS[error.errorCause] : 0;
    const failure = { code, cause, outcome, revision, permissionDenied, retryable, message };
    console.log(encode({ id: command.id, error: failure }));
  }
  calls.delete(command.id);
}

createInterface({ input: process.stdin })
  .on("line", respond)
  .on("close", () => process.exit(0));

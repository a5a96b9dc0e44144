/** The options of a client and of its requests. All durations are in milliseconds. */

import { isUint8Array } from "node:util/types";
import { DEngineError, invalid } from "./error.js";
import { type Consistency, writeClientOptions } from "./generated/messages.js";
import { type Bytes, Writer } from "./wire.js";

/** Receives the events of a client. `console` and the usual logging libraries fit. */
export interface Logger {
  info(message: string): void;
  warn(message: string): void;
}

/** The options of a client. An unset option is read from the environment variable that it names. */
export interface ClientOptions {
  /** The nodes to connect to first, `host:port`. One is enough. Default: `D_ENGINE_ENDPOINTS`, or 127.0.0.1:9081. */
  readonly endpoints?: readonly string[] | undefined;
  /** Connect only to `endpoints`, as behind a proxy or a forwarded port. Default: `D_ENGINE_ONLY_ENDPOINTS`. */
  readonly onlyEndpoints?: boolean | undefined;
  /** The timeout of requests that have none of their own. Default: 5 seconds. */
  readonly callTimeoutMs?: number | undefined;
  /** The timeout of one connection attempt. Default: 20 seconds. */
  readonly connectTimeoutMs?: number | undefined;
  /** The PEM file of the CA that issued the server certificates. It enables TLS. Default: `D_ENGINE_TLS_CA`. */
  readonly tlsCaFile?: string | undefined;
  /** The PEM file of the client certificate, for mutual TLS. Default: `D_ENGINE_TLS_CERT`. */
  readonly tlsCertFile?: string | undefined;
  /** The PEM file of the client certificate's private key. Default: `D_ENGINE_TLS_KEY`. */
  readonly tlsKeyFile?: string | undefined;
  /** The CA as PEM text, in place of `tlsCaFile`. */
  readonly tlsCaPem?: Bytes | undefined;
  /** The client certificate as PEM text, in place of `tlsCertFile`. */
  readonly tlsCertPem?: Bytes | undefined;
  /** Its private key as PEM text, in place of `tlsKeyFile`. */
  readonly tlsKeyPem?: Bytes | undefined;
  /** The name expected in the server certificates. Default: `D_ENGINE_TLS_SERVER_NAME`, or the server's host. */
  readonly tlsServerName?: string | undefined;
  /** The user to authenticate as. Default: `D_ENGINE_USER`. */
  readonly user?: string | undefined;
  /** The user's password. Default: the content of the file `D_ENGINE_PASSWORD_FILE`, or `D_ENGINE_PASSWORD`. */
  readonly password?: string | undefined;
  /** The file with the password, in place of `password`. It is read each time that the client authenticates. */
  readonly passwordFile?: string | undefined;
  /** The default consistency of reads. If unset, the server's configuration applies. */
  readonly consistency?: Consistency | undefined;
  /** Whether a session deduplicates retries, so that a write is never applied twice. Default: true. */
  readonly sessions?: boolean | undefined;
  /** Whether reads never return older state than the client has already seen. Default: false. */
  readonly monotonicReads?: boolean | undefined;
  /**
   * Whether registrations, caches and new requests continue on a cluster that was restored from a backup. Locks and leases
   * are still lost, and plain watches and requests in flight fail with `WrongCluster`. Default: false.
   */
  readonly followRestore?: boolean | undefined;
  /** The maximum number of requests in flight. Further requests wait. Default: 65536. */
  readonly callsInFlightMax?: number | undefined;
  /** The maximum total size of the requests in flight. Further requests wait. Default: 64 MiB. */
  readonly bytesInFlightMax?: number | undefined;
  /** Gets warnings, and events such as a new leader as `info`. By default, only warnings go to `console.warn`. */
  readonly logger?: Logger | undefined;
}

/** The options of every request. */
export interface CallOptions {
  /** The request then fails with `DeadlineExceeded`. Default: `callTimeoutMs`, and none for waits such as `lock`. */
  readonly timeoutMs?: number | undefined;
  /**
   * Cancels the request. It fails with `Cancelled` and its outcome within 100 ms, and the signal's reason is the error's
   * `cause`. A request that completes first returns its result.
   */
  readonly signal?: AbortSignal | undefined;
}

/** The options of a read. */
export interface ReadOptions extends CallOptions {
  /** How fresh the result must be. Default: the client's `consistency`. */
  readonly consistency?: Consistency | undefined;
  /** Waits until the responding node has applied this revision. */
  readonly minRevision?: bigint | undefined;
  /** Reads as of this past revision. */
  readonly revision?: bigint | undefined;
}

/** Drops a signal that has already aborted: a release usually cleans up after the work that this signal has stopped. */
export function forRelease(options: CallOptions): CallOptions {
  return options.signal?.aborted ? { ...options, signal: undefined } : options;
}

/** Checks a duration. */
export function duration(millis: number, name: string): number {
  if (typeof millis !== "number" || Number.isNaN(millis)) throw invalid(name, "a number of milliseconds", millis);
  return Math.max(millis, 0);
}

/** A duration in whole units, at least 1 because the protocol takes 0 for "none". */
export function whole(millis: number | undefined, name: string, unitsPerMs = 1): number | undefined {
  if (millis === undefined) return undefined;
  return Math.min(Math.max(Math.ceil(duration(millis, name) * unitsPerMs), 1), Number.MAX_SAFE_INTEGER);
}

type Check = readonly [expected: string, isValid: (value: unknown) => boolean];
const text: Check = ["a well-formed string", (value) => typeof value === "string" && value.isWellFormed()];
const pem: Check = ["a string or a Uint8Array", (value) => typeof value === "string" || isUint8Array(value)];
const flag: Check = ["true or false", (value) => typeof value === "boolean"];
const timeout: Check = ["a positive number of milliseconds", (value) => typeof value === "number" && value > 0];
const limit: Check = ["an integer from 1 to 2^32 - 1", (value) => value !== 0 && value === Number(value) >>> 0];
const CHECKS: Readonly<Record<keyof ClientOptions, Check>> = {
  endpoints: ["an array of strings", (value) => Array.isArray(value) && value.every(text[1])],
  onlyEndpoints: flag,
  callTimeoutMs: timeout,
  connectTimeoutMs: timeout,
  tlsCaFile: text,
  tlsCertFile: text,
  tlsKeyFile: text,
  tlsCaPem: pem,
  tlsCertPem: pem,
  tlsKeyPem: pem,
  tlsServerName: text,
  user: text,
  password: text,
  passwordFile: text,
  consistency: text,
  sessions: flag,
  monotonicReads: flag,
  followRestore: flag,
  callsInFlightMax: limit,
  bytesInFlightMax: limit,
  logger: ["an object with info and warn", (value) => "info" in Object(value) && "warn" in Object(value)],
};

/** Rejects wrong types and unknown names: a misspelled option would connect to another cluster, or without TLS. */
export function checkOptions(options: ClientOptions): void {
  if (typeof options !== "object" || options === null || Array.isArray(options)) {
    throw invalid("the options", 'an object such as { endpoints: ["host:9081"] }', options);
  }
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(CHECKS, name)) {
      const message = `the client has no option ${JSON.stringify(name)}; it has ${Object.keys(CHECKS).join(", ")}`;
      throw new DEngineError("InvalidArgument", "notApplied", message);
    }
    const [expected, isValid] = CHECKS[name as keyof ClientOptions];
    if (value !== undefined && !isValid(value)) throw invalid(name, expected, value);
  }
}

/** Encodes the options for the Rust client, which validates their values. */
export function encodeOptions(options: ClientOptions): Uint8Array {
  const { tlsCaFile = "", tlsCertFile = "", tlsKeyFile = "", tlsServerName = "", user = "", password = "" } = options;
  const writer = new Writer();
  // A spread would miss inherited options, such as the getters of a class.
  writeClientOptions(writer, {
    endpoints: options.endpoints,
    onlyEndpoints: options.onlyEndpoints,
    callTimeoutMs: whole(options.callTimeoutMs, "callTimeoutMs"),
    connectTimeoutMs: whole(options.connectTimeoutMs, "connectTimeoutMs"),
    tlsCaFile,
    tlsCertFile,
    tlsKeyFile,
    tlsCaPem: options.tlsCaPem,
    tlsCertPem: options.tlsCertPem,
    tlsKeyPem: options.tlsKeyPem,
    tlsServerName,
    user,
    password,
    passwordFile: options.passwordFile,
    consistency: options.consistency,
    withoutSession: options.sessions === false,
    monotonicReads: options.monotonicReads,
    followRestore: options.followRestore,
    callsInFlightMax: options.callsInFlightMax,
    bytesInFlightMax: options.bytesInFlightMax,
  });
  return writer.buffer.subarray(0, writer.size);
}

/** Loads the native addon, and declares what `bindings/node` exports and documents. */

import type { Buffer } from "node:buffer";
import type { LeaderHint } from "./generated/messages.js";
import type { ClientOptions } from "./options.js";

/** The counters of a client since it was created. */
export interface Stats {
  /** Requests started. */
  calls: number;
  /** Requests that have not ended yet. */
  inFlight: number;
  /** Requests that ended with an error. */
  failures: number;
  /** Failed requests whose outcome is unknown. */
  unknownOutcomes: number;
  /** Attempts after the first one of a request. */
  retries: number;
  /** `NotLeader` responses that redirected a request to another node. */
  redirects: number;
  /** How often a leader of a newer term replaced the known leader. */
  leaderChanges: number;
  /** How often a watch resumed on a new stream. */
  watchResumes: number;
}

/**
 * `"fresh"`: changes arrive as they happen. `"stale"`: no node is reachable, or a lazy cache is loading. `"ended"`: closed,
 * or stopped by an error until its cause is gone.
 */
export type CacheState = "fresh" | "stale" | "ended";

/** The state of a lock, a permit, a leadership or a kept lease. `"lost"` is final. */
export type HoldState = "held" | "released" | "lost";

/** Why something that was held is lost. `"expired"` is by the local clock. Later versions may add reasons. */
export type LossReason = "expired" | "revoked" | "keyDeleted" | "permissionLost" | "clientClosed" | "clusterRestored";

export interface NativeClient {
  submit(operations: Uint8Array, size: number): void;
  close(timeoutMs: number | undefined, inside: number[]): void;
  interrupted(): boolean;
  forget(handle: number): void;
  detach(handle: number): void;
  beginWork(handle: number): Buffer | null;
  endBlock(handle: number, end: number, error: string, candidate: number): Buffer;
  takeNotice(): Buffer | null;
  holdState(handle: number): string;
  holdError(handle: number): Buffer | null;
  registrationState(handle: number): number;
  cursor(handle: number): bigint;
  cacheGet(handle: number, key: Uint8Array): Buffer;
  cacheRange(handle: number, start: Uint8Array, end: Uint8Array): Buffer;
  cacheError(handle: number): Buffer | null;
  cacheRevision(handle: number): bigint;
  isCacheLoaded(handle: number): boolean;
  cacheState(handle: number): CacheState;
  leader(): LeaderHint | null;
  stats(): Stats;
}

interface Addon {
  NativeClient: new (
    options: ClientOptions,
    environment: Record<string, string>,
    receive: (answers: Buffer | null) => void,
  ) => NativeClient;
  version(): string;
}

/**
 * The packages with the addon. The file tracers of Next.js and Vercel deploy only what they find without running the
 * code, so each name is spelled out.
 */
const PACKAGES: Readonly<Record<string, readonly (() => Addon)[]>> = {
  "darwin-arm64": [() => require("d-engine-darwin-arm64")],
  "darwin-x64": [() => require("d-engine-darwin-x64")],
  "linux-arm64": [() => require("d-engine-linux-arm64-gnu"), () => require("d-engine-linux-arm64-musl")],
  "linux-x64": [() => require("d-engine-linux-x64-gnu"), () => require("d-engine-linux-x64-musl")],
};

/** Looks beside `dist`, where a build from source puts the addon, and then in the package for the platform. */
function load(): Addon {
  const system = `${process.platform}-${process.arch}`;
  const errors: unknown[] = [];
  // An addon for the other C library does not load.
  const platforms = process.platform === "linux" ? [`${system}-gnu`, `${system}-musl`] : [system];
  // Tracers take a relative path for a pattern, as long as it is written inside `require`.
  const built = platforms.map((platform) => (): Addon => require(`../d-engine.${platform}.node`));
  for (const location of [...built, ...(PACKAGES[system] ?? [])]) {
    try {
      return location();
    } catch (error) {
      errors.push(error);
    }
  }
  const remedy = "install d-engine with its optional dependencies or from source, and do not bundle it";
  throw new AggregateError(errors, `the native addon of d-engine for ${system} cannot be loaded: ${remedy}`);
}

export const addon: Addon = load();

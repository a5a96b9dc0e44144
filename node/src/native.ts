/** Loads the native addon, and declares what `bindings/node` exports and documents. */

import type { Buffer } from "node:buffer";
import { dirname, resolve } from "node:path";
import type { LeaderHint } from "./generated/messages.js";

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
  cacheScan(handle: number, start: Uint8Array, end: Uint8Array): NativeScan;
  cacheGenerations(handle: number): ArrayBuffer | null;
  cacheError(handle: number): Buffer | null;
  cacheRevision(handle: number): bigint;
  isCacheLoaded(handle: number): boolean;
  cacheState(handle: number): CacheState;
  leader(): LeaderHint | null;
  stats(): Stats;
}

export interface NativeScan {
  nextPage(): Buffer;
  close(): void;
}

interface Addon {
  NativeClient: new (
    options: Uint8Array,
    environment: Record<string, string>,
    receive: (answers: Buffer | null) => void,
  ) => NativeClient;
  version(): string;
}

/** Loads a copy of the addon that was deployed with a bundle. A bundler would rewrite `require`. */
function loadCopy(path: string, errors: unknown[]): Addon | undefined {
  const loaded = { exports: {} };
  try {
    process.dlopen(loaded, path);
    return loaded.exports as Addon;
  } catch (error) {
    errors.push(error);
    return undefined;
  }
}

function load(): Addon {
  const { loadInstalled }: typeof import("./installed.js") = require("#installed");
  const system = `${process.platform}-${process.arch}`;
  // An addon for the other C library does not load.
  const platforms = process.platform === "linux" ? [`${system}-gnu`, `${system}-musl`] : [system];
  // A bundle that is an ES module has no `__dirname`.
  const directory = typeof __dirname === "string" ? __dirname : dirname(process.argv[1] ?? "");
  const errors: unknown[] = [];
  for (const origin of ["source", "package", "copy"] as const) {
    for (const platform of platforms) {
      const found: Partial<Addon> | undefined =
        origin === "copy"
          ? loadCopy(resolve(directory, `d-engine.${platform}.node`), errors)
          : (loadInstalled(platform, origin, errors) as Addon | undefined);
      // A bundler that takes the addon for an asset returns its path.
      if (found?.NativeClient !== undefined) return found as Addon;
    }
  }
  const platform = process.platform === "linux" && !hasGlibc() ? platforms[1] : platforms[0];
  throw new AggregateError(
    errors,
    `the native addon of d-engine for ${platform} cannot be loaded. If the application is bundled, copy ` +
      `d-engine.${platform}.node from node_modules/d-engine-${platform} (node_modules/d-engine if built from source) ` +
      `into ${directory}. Otherwise, install d-engine with its optional dependencies or from source`,
  );
}

function hasGlibc(): boolean {
  const report = process.report?.getReport() as { header?: { glibcVersionRuntime?: string } } | undefined;
  return report?.header?.glibcVersionRuntime !== undefined;
}

export const addon: Addon = load();

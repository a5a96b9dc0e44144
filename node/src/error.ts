/** The one error class of the client. */

import { inspect, types } from "node:util";
import { CAUSE_NUMBERS, ERROR_NUMBERS } from "./generated/codes.js";
import type { ErrorDetail, LeaderHint, OperationError, Outcome } from "./generated/messages.js";

/** What went wrong, for callers to act on. */
export type ErrorCode = keyof typeof ERROR_NUMBERS;

/** Tells apart errors with the same code, such as a full quota and a full disk. Later versions add causes. */
export type ErrorCause = keyof typeof CAUSE_NUMBERS;

/** The error of a request. Its message names the cause, the outcome and a remedy. It is for humans, and may change. */
export class DEngineError extends Error {
  override readonly name = "DEngineError";
  /** What went wrong. */
  readonly code: ErrorCode;
  /** The number of the code, as in `ERROR_NUMBERS`. A number that is not listed there has the code `"Unrecognized"`. */
  readonly number: number;
  /** What tells this error apart from others with its code. Most errors have none. */
  readonly errorCause: ErrorCause | undefined;
  /** Whether a write took effect. After `"unknown"`, it may even be applied later: read the key before you retry. */
  readonly outcome: Outcome;
  /** With `Compacted`, the oldest available revision. With `Behind` and `FutureRevision`, the node's revision. */
  readonly revision: bigint | undefined;
  /** With `NotLeader`, the leader if one is known. */
  readonly leader: LeaderHint | undefined;
  /** Whether the user's roles or the client's certificate lack a permission. The code is then `FailedPrecondition`. */
  readonly isPermissionDenied: boolean;
  /** Whether the same request may succeed later, and cannot take effect twice. */
  readonly isRetryable: boolean;
  /** How long the server has asked to wait before a retry, if it has. */
  readonly retryAfterMs: number | undefined;

  /** Creates an error, for example in a mock. */
  constructor(code: ErrorCode, outcome: Outcome, message: string, more: ErrorOptions & Partial<ErrorDetail> = {}) {
    super(message, more.cause === undefined ? {} : { cause: more.cause });
    this.code = code;
    this.number = more.code ?? ERROR_NUMBERS[code];
    this.errorCause = nameOf(CAUSE_NUMBERS, more.errorCause);
    this.outcome = outcome;
    this.revision = more.revision || undefined;
    this.leader = more.leader;
    this.isPermissionDenied = more.permissionDenied ?? false;
    this.isRetryable = code === "QueueFull" || (more.retrySafe ?? false);
    this.retryAfterMs = more.backoffMs || undefined;
  }

  /** The properties and the message, for `JSON.stringify`. The revision and the leader's term become decimal strings. */
  toJSON(): Record<string, unknown> {
    const leader = this.leader && { ...this.leader, term: String(this.leader.term) };
    return { ...(this as object), message: this.message, revision: this.revision?.toString(), leader };
  }
}

/** The error of a response. */
export function failed({ detail, message }: OperationError, cause?: unknown): DEngineError {
  return numbered(detail.outcome, message, { ...detail, cause });
}

/** Converts an error that the addon has thrown. */
export function rejected(error: unknown): DEngineError {
  const { code, message } = error as { code: string; message: string };
  return numbered("notApplied", message, { code: Number(code) || ERROR_NUMBERS.Unrecognized });
}

function numbered(outcome: Outcome, message: string, more: ErrorOptions & Partial<ErrorDetail>): DEngineError {
  const code = nameOf(ERROR_NUMBERS, more.code);
  // The bridge's own message is for those who drain its queue.
  const text = code === "QueueFull" ? "the client has too many requests in flight: send fewer at a time" : message;
  return new DEngineError(code ?? "Unrecognized", outcome, text, more);
}

function nameOf<Name extends string>(numbers: Record<Name, number>, number: number | undefined): Name | undefined {
  return (Object.keys(numbers) as Name[]).find((name) => numbers[name] === number);
}

/** The text of anything that was thrown. */
export function describe(error: unknown): string {
  // `instanceof` misses the errors of another realm, such as that of a test runner.
  const hasText = typeof error !== "object" || error instanceof Error || types.isNativeError(error);
  return (hasText ? String(error) : inspect(error)).toWellFormed();
}

/** The error for an argument of the wrong type or range. It shows no text of the value, which may be a secret. */
export function invalid(name: string, expected: string, value: unknown): DEngineError {
  const isShown = value === null || ["undefined", "number", "bigint", "boolean"].includes(typeof value);
  const found = isShown
    ? `is ${value}`
    : typeof value === "string"
      ? "is another string"
      : `has the type ${typeof value}`;
  return new DEngineError("InvalidArgument", "notApplied", `${name} must be ${expected}, but ${found}`);
}

/** The error of a request whose signal was aborted before the request was sent. */
export function cancelled(signal: AbortSignal): DEngineError {
  return new DEngineError("Cancelled", "notApplied", "the request was cancelled", { cause: signal.reason });
}

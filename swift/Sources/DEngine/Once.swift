import Foundation

extension Client {
    /// Claims a job for the time for which it was scheduled. One caller wins that time, and no caller wins an earlier
    /// one afterwards.
    ///
    /// ```swift
    /// if case .won(let run) = try await client.once("report", scheduled: midnight) {
    ///     try await run.execute { try await writeReport(token: run.lock.token) }
    /// }
    /// ```
    ///
    /// - Parameters:
    ///   - scheduled: The same time in all replicas, to the millisecond: take it from the schedule, not from the clock.
    ///   - label: Text of up to 256 bytes that other clients see beside the winner's host and process ID.
    ///   - overlap: Start even while a run for an earlier time is in progress.
    ///   - takeover: Wait while the winner of this time is running, and take over if it ends without a result.
    ///   - manual: A user has started this run outside the schedule, so it waits for its turn instead of being skipped.
    ///   - nextTime: The job's next scheduled time, which is recorded as missed if no caller claims it.
    ///   - retention: The TTL of the keys of a job that does not recur. After that, its time can be won again.
    ///   - ttl: The TTL after which the run counts as abandoned if this process dies. `nil` means 10 seconds.
    ///   - timeout: The timeout of the whole claim. `nil` means that only its requests have timeouts.
    /// - Throws: ``DEngineError/Kind/failedPrecondition`` if the time is more than a minute ahead of the cluster's
    ///   clock. After a cancellation or an unknown outcome, the time may have been won, and that run is abandoned.
    public func once(
        _ name: String, scheduled: Date, label: String = "", overlap: Bool = false, takeover: Bool = false,
        manual: Bool = false, nextTime: Date? = nil, retention: Duration? = nil, ttl: Duration? = nil,
        timeout: Duration? = nil
    ) async throws -> OnceResult {
        // The library rejects 0 for `scheduled`, but would take it for no next time.
        guard nextTime?.unixMs != 0 else {
            throw DEngineError(.invalidArgument, .notApplied, "nextTime must be after the start of 1970")
        }
        let opened = try await hold(.once, timeout: timeout) {
            $0.claimRun(
                name: Data(name.utf8), scheduledMs: scheduled.unixMs, ttlMs: ttl?.milliseconds ?? 0,
                label: Data(label.utf8), overlap: overlap, takeover: takeover, nextMs: nextTime?.unixMs ?? 0,
                retentionMs: retention?.milliseconds ?? 0, manual: manual)
        }
        guard let (record, reason) = opened.lastRun else {
            throw DEngineError(.internal, .unknown, "the library returned no record of the run")
        }
        return opened.handle == 0
            ? .skipped(reason ?? .taken, record) : .won(JobRun(lock: Lock(self, opened), record: record))
    }
}

/// The result of a claim of a scheduled time.
public enum OnceResult: Sendable {
    /// The caller runs the job.
    case won(JobRun)
    /// The caller must not run the job. The job's last run names the winner.
    case skipped(SkipReason, RunRecord)
}

/// Why a caller has not won a scheduled time.
public enum SkipReason: String, Sendable {
    /// This time was already won.
    case taken
    /// A later time was already won.
    case superseded
    /// A run for an earlier time is in progress.
    case running
}

/// A run that this process has won.
public struct JobRun: Sendable {
    /// The run's lease and fencing token. Releasing it before the run has finished abandons the run.
    public let lock: Lock
    /// The record of this run as it started.
    public let record: RunRecord

    /// Runs `body`, and finishes the run with its result. The run is abandoned if a closing client cancels `body`, or
    /// if `body` throws after any cancellation or close.
    ///
    /// - Parameter cancelOnLoss: Whether to cancel `body` when the run is lost or the client closes.
    /// - Throws: What `body` throws, or an error if its success cannot be recorded. If the run was lost meanwhile, it
    ///   throws ``DEngineError/Kind/leaseNotFound``, however `body` has ended.
    public func execute<Result: Sendable>(
        cancelOnLoss: Bool = true, isolation: isolated (any Actor)? = #isolation, _ body: () async throws -> Result
    ) async throws -> Result {
        guard lock.isHeld else {
            try await lock.release()
            throw DEngineError(.leaseNotFound, .notApplied, "this run has ended: claim the next scheduled time")
        }
        return try await lock.held.release(cancelOnLoss: cancelOnLoss, after: body)
    }

    /// Records that the run has succeeded, or failed with `error`, and releases it, even if the task is cancelled. Only
    /// the first call records. After any error, the run is no longer held.
    /// With takeover, the default timeout is an hour. After a timeout, the client keeps trying to record the result.
    ///
    /// - Throws: ``DEngineError/Kind/leaseNotFound`` if the run was lost.
    public func finish(error: String? = nil, timeout: Duration? = nil) async throws {
        try await lock.held.end(with: .finish, timeout) {
            $0.finishRun(handle: lock.held.handle, failed: error != nil, error: Data((error ?? "").utf8))
        }
    }
}

/// The last run of a job. Its start and end are measured by the cluster's clock.
public struct RunRecord: Sendable, Hashable {
    /// The status of a run.
    public enum Status: String, Sendable {
        /// Its winner holds its lease, and has not finished.
        case running
        /// It finished without an error.
        case succeeded
        /// It finished with an error.
        case failed
        /// Its winner died, lost its lease or released it without a result.
        case abandoned
    }

    /// The time for which it was scheduled.
    public let scheduled: Date
    /// The user, host, process and label of its winner.
    public let holder: String
    /// The winner's fencing token.
    public let token: FencingToken
    /// 1, plus the number of takeovers.
    public let attempt: Int
    /// When this attempt started.
    public let started: Date
    /// When it finished, or `nil` if it is running or was abandoned.
    public let ended: Date?
    /// Its status when the record was read.
    public let status: Status
    /// Why it failed, cut after 400 characters. Empty unless it failed.
    public let error: String
    /// What the client has logged about the claim: an earlier time was missed, or this one was skipped and has no
    /// success.
    public let warning: String?

    init(_ last: LastRunMessage) {
        scheduled = Date(unixMs: last.scheduledMs)
        holder = last.holder
        token = FencingToken(epoch: last.epoch, revision: last.revision)
        attempt = Int(clamping: last.attempt)
        started = Date(unixMs: last.startedMs)
        ended = last.endedMs == 0 ? nil : Date(unixMs: last.endedMs)
        status = Status(rawValue: last.status) ?? .abandoned
        error = last.error
        warning = last.warning.isEmpty ? nil : last.warning
    }
}

extension Date {
    init(unixMs: UInt64) {
        self.init(timeIntervalSince1970: Double(unixMs) / 1000)
    }

    /// 0 for a date before 1970. A date is a floating-point number, which may lie just below its millisecond.
    fileprivate var unixMs: UInt64 { UInt64(exactly: (timeIntervalSince1970 * 1000 + 0.001).rounded(.down)) ?? 0 }
}

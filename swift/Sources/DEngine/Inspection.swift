// What a probe or an admin page asks: readiness, the holders of a lock, and the last runs of jobs.

import Foundation

extension Client {
    /// Asks whether the cluster can serve this client now, and if not, why: a quorum must confirm a read with its
    /// credentials. It needs no permission. A cancelled task and a closed client are not ready.
    ///
    /// - Parameter timeout: `nil` means 800 ms, which fits a Kubernetes probe.
    public func readiness(timeout: Duration? = nil) async -> Readiness {
        do {
            return try await call(.readiness, timeout: timeout)
        } catch let error as DEngineError {
            return Readiness(isReady: false, reason: error.kind == .closed ? "the client was closed" : error.message)
        } catch {
            return Readiness(isReady: false, reason: "the task was cancelled")
        }
    }

    /// Reads who holds a lock, a semaphore or an election, and who waits. Both lists are empty if the name is free.
    public func lockStatus(_ name: some DEngineBytes, timeout: Duration? = nil) async throws -> LockStatus {
        try await call(.lockStatus, timeout: timeout, Claim(name: name.dEngineBytes).write)
    }

    /// Reads the last runs of the jobs whose names begin with `prefix`, ordered by name and as of one revision.
    public func jobs(prefix: String = "", timeout: Duration? = nil) async throws -> [JobStatus] {
        let found: Jobs = try await call(.jobs, timeout: timeout) { $0.listJobs(prefix: Data(prefix.utf8)) }
        return found.all
    }
}

/// Whether the cluster can serve a client.
public struct Readiness: Sendable, Hashable {
    /// Whether a quorum has confirmed a read of this client within the timeout.
    public let isReady: Bool
    /// Why not, in one line. It is empty if the cluster is ready.
    public let reason: String
}

/// The holders and the waiters of a lock, a semaphore or an election, as of one revision.
public struct LockStatus: Sendable, Hashable {
    /// The holders, in the order of their requests.
    public let holders: [LockClaimant]
    /// The waiters, in the order in which they will acquire it.
    public let waiters: [LockClaimant]
}

/// A holder of a lock, a permit or a leadership, or a client that waits for one.
public struct LockClaimant: Sendable, Hashable, CustomStringConvertible {
    /// Its key in the store.
    public let key: Data
    /// The lease of that key.
    public let lease: UInt64?
    /// The fencing token that it has, or will have.
    public let token: FencingToken
    /// The number of permits with which it asked: 1 for a lock or an election.
    public let permits: Int
    /// Its user, host, process and label, or the value that it has set.
    public let description: String
}

/// A job that has run.
public struct JobStatus: Sendable, Hashable {
    /// Its name.
    public let name: String
    /// Its last run.
    public let lastRun: RunRecord
    /// When a run last finished without an error, or `nil` if none has.
    public let lastSuccess: Date?
    /// Its latest ten scheduled times without a result, oldest first.
    public let missed: [MissedRun]
}

/// A scheduled time of a job that has no result.
public struct MissedRun: Sendable, Hashable {
    /// Why a time has no result.
    public enum Reason: String, Sendable {
        /// Its winner did not finish.
        case abandoned
        /// A run for an earlier time was still in progress.
        case blocked
        /// No caller claimed it.
        case unclaimed
    }

    /// The time.
    public let scheduled: Date
    /// Why it has no result.
    public let reason: Reason
}

private struct Jobs: Message {
    let all: [JobStatus]

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        all = try JobStatus.all(reading: try JobsMessage(bytes).jobs)
    }
}

extension Readiness: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try ReadinessMessage(bytes)
        self.init(isReady: read.ready, reason: read.reason)
    }
}

extension LockStatus: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try LockStatusMessage(bytes)
        self.init(
            holders: try LockClaimant.all(reading: read.holders), waiters: try LockClaimant.all(reading: read.waiters))
    }
}

extension LockClaimant: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try LockClaimantMessage(bytes)
        self.init(
            key: read.key, lease: read.lease == 0 ? nil : read.lease,
            token: FencingToken(epoch: read.epoch, revision: read.revision), permits: Int(clamping: read.permits),
            description: read.description)
    }
}

extension JobStatus: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try JobMessage(bytes)
        guard let lastRun = read.lastRun else { throw .malformed }
        self.init(
            name: read.name, lastRun: RunRecord(try LastRunMessage(lastRun)),
            lastSuccess: read.lastSuccessMs == 0 ? nil : Date(unixMs: read.lastSuccessMs),
            missed: try MissedRun.all(reading: read.missed))
    }
}

extension MissedRun: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try MissedRunMessage(bytes)
        self.init(scheduled: Date(unixMs: read.scheduledMs), reason: Reason(rawValue: read.reason) ?? .abandoned)
    }
}

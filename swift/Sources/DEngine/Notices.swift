import Foundation

/// A client event that concerns operators and is not tied to a request.
public enum Notice: Sendable, CustomStringConvertible {
    /// The client learned of a new leader.
    case leader(Leader)
    /// A watch resumed at another node, or on a new connection.
    case watchResumed
    /// A lease that was kept alive is lost, and its keys with it.
    case leaseLost(UInt64)

    /// The notice as a line of a log.
    public var description: String {
        switch self {
        case .leader(let leader): "new leader: node \(leader.id) at \(leader.clientAddress), term \(leader.term)"
        case .watchResumed: "a watch resumed after an interruption; no event was lost"
        case .leaseLost(let lease): "lease \(lease) was lost: see its state for the reason"
        }
    }
}

/// The counters of a client since it was created.
public struct Stats: Sendable, Hashable {
    /// Requests started.
    public internal(set) var calls: UInt64 = 0
    /// Requests that have not ended yet.
    public internal(set) var inFlight: UInt64 = 0
    /// Requests that ended with an error.
    public internal(set) var failures: UInt64 = 0
    /// Failed requests whose outcome is unknown.
    public internal(set) var unknownOutcomes: UInt64 = 0
    /// Attempts after the first one of a request.
    public internal(set) var retries: UInt64 = 0
    /// `NotLeader` responses that redirected a request to another node.
    public internal(set) var redirects: UInt64 = 0
    /// How often a leader of a newer term replaced the known leader.
    public internal(set) var leaderChanges: UInt64 = 0
    /// How often a watch resumed on a new stream.
    public internal(set) var watchResumes: UInt64 = 0
}

extension Calls {
    /// Waits for an event, and tries again as long as the client's queue is full.
    func wait<Answer: Message>(
        for operation: OperationField, _ request: (inout Writer) -> Void = { _ in }
    ) async throws -> Answer {
        while true {
            do {
                return try await call(operation, late: nil, request)
            } catch let error as DEngineError where error.kind == .queueFull {
                try await Task.sleep(for: .seconds(1))
            }
        }
    }
}

/// Passes an encoded record of the library's log to the application.
func report(_ encoded: Data, to logger: ((Notice) -> Void)?, _ onWarning: ((String) -> Void)?) {
    guard let record = try? Noticed(reading: encoded) else { return }
    if let notice = record.notice {
        logger?(notice)
    }
    guard let warning = record.warning else { return }
    if let onWarning {
        onWarning(warning)
    } else {
        try? FileHandle.standardError.write(contentsOf: Data("d-engine: \(warning)\n".utf8))
    }
}

private struct Noticed: Message {
    /// `nil` for other kinds: applications switch over `Notice`, so it cannot get a further case.
    let notice: Notice?
    let warning: String?

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try NoticedMessage(bytes)
        warning = read.warning ? read.text : nil
        switch NoticeKindValue(rawValue: read.kind) {
        case .leader:
            let leader = Leader(
                id: UInt32(truncatingIfNeeded: read.node), clientAddress: read.address, term: read.term)
            notice = .leader(leader)
        case .watchResumed: notice = .watchResumed
        case .leaseLost: notice = .leaseLost(read.lease)
        case .registration, .other, nil: notice = nil
        }
    }
}

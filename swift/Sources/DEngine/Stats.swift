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

import Foundation

/// An open resource.
struct Opened {
    /// Its handle; 0: another client has won the scheduled time of a job.
    var handle: UInt64 = 0
    var token = FencingToken()
    var lease: UInt64 = 0
    var ttl = Duration.zero
    var keyValues: [KeyValue] = []
    /// The key of the holder of a lock or a leadership, which the token's revision has created.
    var key = Data()
    /// Of a read of a cache: why it has failed.
    var failure: DEngineError?
    /// Of a claim of a scheduled time: the job's last run, and why the caller has not won.
    var lastRun: (RunRecord, SkipReason?)?

    /// Of a watch, which has no token: the revision after which it starts.
    var revision: UInt64 { token.revision }
}

extension Opened: Message {
    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let opened = try OpenedMessage(bytes)
        handle = opened.handle
        token = FencingToken(epoch: opened.epoch, revision: opened.revision)
        lease = opened.lease
        ttl = .milliseconds(opened.ttlMs)
        keyValues = try KeyValue.all(reading: opened.kvs)
        key = opened.key
        if let bytes = opened.lastRun {
            let last = try LastRunMessage(bytes)
            lastRun = (RunRecord(last), SkipReason(rawValue: last.skipReason))
        }
        if let bytes = opened.failure {
            failure = try DEngineError(reading: bytes)
        }
    }
}

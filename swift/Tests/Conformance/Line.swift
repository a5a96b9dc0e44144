import DEngine
import Foundation

/// A command for the driver.
struct Line: Decodable {
    var id: UInt64
    var `do`: String
    var client: String
    var timeoutMs: Int64
    var with: Arguments

    var timeout: Duration? { timeoutMs == 0 ? nil : .milliseconds(timeoutMs) }
}

/// Bytes as a JSON string, in which each character from U+0000 to U+00FF stands for one byte.
struct Text: Decodable, DEngineBytes {
    var data: Data
    var dEngineBytes: Data { data }

    init(from decoder: any Decoder) throws {
        let container = try decoder.singleValueContainer()
        data = try Data(
            container.decode(String.self).unicodeScalars.map { character in
                guard let byte = UInt8(exactly: character.value) else {
                    throw DecodingError.dataCorruptedError(
                        in: container, debugDescription: "\(character) stands for no byte")
                }
                return byte
            })
    }
}

/// The arguments of all commands.
struct Arguments: Decodable {
    var endpoints: [String]?
    var onlyEndpoints, followRestore, connect, all: Bool?
    var callTimeoutMs: Int64?
    var tls: Files?
    var withinMs: Int64?
    var id: UInt64?
    var ms: Int64?

    var key, value, name, start, end, prefix, namespace, expected: Text?
    var keys: [Text]?
    var lease: UInt64?
    var ttlMs: Int64?
    var returnPrevious: Bool?
    var consistency: String?
    var minRevision: UInt64?
    var revision: UInt64?
    var limit: Int?
    var descending: Bool?
    var keysOnly: Bool?
    var compare: [Comparison]?
    var then, otherwise: [[String: Arguments]]?
    var fromRevision, afterRevision: UInt64?
    var previous: Bool?
    var noPuts: Bool?
    var noDeletes: Bool?
    var now, block, overlap, takeover, failed, lazy, wait, ifAbsent: Bool?
    var work: Work?
    var ifRevision: UInt64?
    var scheduledMs: Double?
    var handle, inside: UInt64?
    var delta, min, max: Int64?
    var permits, interfere: Int?
    var label, traceparent, user, password, passwordFile, text, other, error, until, cursor: String?

    struct Files: Decodable {
        var caFile, certFile, keyFile, caPem, certPem, keyPem: String?
    }

    /// One step for an update, and a list of them for a leader.
    struct Work: Decodable {
        var steps: [String]

        init(from decoder: any Decoder) throws {
            steps = try (try? [String](from: decoder)) ?? [String(from: decoder)]
        }
    }

    struct Comparison: Decodable {
        var key: Text
        var relation: String
        var value: Text?
        var version, createRevision, modRevision, lease: UInt64?
    }

    var range: KeyRange {
        all == true ? .all : prefix.map(KeyRange.prefix) ?? .between(start?.data ?? Data(), end?.data ?? Data())
    }
    var ttl: Duration? { ttlMs.flatMap { $0 == 0 ? nil : .milliseconds($0) } }
    var leaseOrNone: UInt64? { lease == 0 ? nil : lease }
    var read: ReadOptions {
        let levels: [String: Consistency] = ["linearizable": .linearizable, "lease": .lease, "eventual": .eventual]
        return ReadOptions(consistency.flatMap { levels[$0] }, minRevision: minRevision ?? 0, revision: revision ?? 0)
    }
    var condition: WriteCondition { ifRevision.map(WriteCondition.revision) ?? .absent }
    var only: Watch.Events? { noPuts == true ? .deletes : noDeletes == true ? .puts : nil }

    var conditions: [Condition] {
        (compare ?? []).map { compare in
            let relations: [String: Condition.Relation] = [
                "equal": .equal, "not_equal": .notEqual, "less": .less, "greater": .greater,
            ]
            let (key, relation) = (compare.key, relations[compare.relation]!)
            if let version = compare.version { return .version(key, relation, version) }
            if let revision = compare.createRevision { return .createRevision(key, relation, revision) }
            if let revision = compare.modRevision { return .modRevision(key, relation, revision) }
            if let lease = compare.lease { return .lease(key, relation, lease) }
            return .value(key, relation, compare.value!)
        }
    }

    static func operations(_ branch: [[String: Arguments]]?) -> [TxnOperation] {
        (branch ?? []).flatMap { $0 }.map { name, with in
            let previous = with.returnPrevious ?? false
            switch name {
            case "put":
                return .put(with.key!, with.value!, lease: with.leaseOrNone, ttl: with.ttl, returnPrevious: previous)
            case "get": return .get(with.key!)
            case "range":
                return .range(
                    with.range, limit: with.limit ?? 0, descending: with.descending ?? false,
                    keysOnly: with.keysOnly ?? false)
            case "delete": return .delete(with.key!, returnPrevious: previous)
            case "delete_range": return .delete(with.range, returnPrevious: previous)
            case "increment": return .increment(with.key!, by: with.delta!, min: with.min, max: with.max, ttl: with.ttl)
            case "txn":
                return .txn(when: with.conditions, then: operations(with.then), otherwise: operations(with.otherwise))
            default: fatalError("no operation is called \(name)")
            }
        }
    }
}

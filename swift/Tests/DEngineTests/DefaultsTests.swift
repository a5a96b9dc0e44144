// The obvious call is the safe one: what happens with default arguments.

import DEngine
import Foundation
import Testing

@Suite(.timeLimit(.minutes(5)))
struct DefaultsTests {
    @Test(arguments: [KeyRange.prefix(""), .from(""), .between("a", ""), .between("", "z")])
    func aDeletionWithAnEmptyBoundIsRejected(keys: KeyRange) async throws {
        let client = try await makeClient()
        try await client.put("m", "")
        #expect(try await failure { try await client.delete(keys) }.kind == .invalidArgument)
        #expect(
            try await failure { try await client.txn(then: [.txn(then: [.delete(keys)])]) }.kind == .invalidArgument)
        #expect(try await client.count(keys) == 1)
    }

    @Test func aNamespaceWithAnEmptyPrefixDoesNotClearTheStore() async throws {
        let unset = try await sharedCluster().client().namespace("")
        let error = try await failure { try await unset.txn(then: [], otherwise: [.delete(.all)]) }
        #expect(error.kind == .invalidArgument)
    }

    @Test(arguments: [KeyRange.all, .from("m"), .prefix(Data([0xff]))])
    func aDeletionWithoutAnEndStaysInItsNamespace(keys: KeyRange) async throws {
        let client = try await makeClient()
        let (inner, last) = (client.namespace("inner/"), Data([0xff, 0xff]))
        try await client.put("outer", "")
        try await inner.put(last, "")
        #expect(try await inner.delete(keys).deleted == 1)
        try await inner.put(last, "")
        try await inner.txn(then: [.delete(keys)])
        #expect(try await client.range(.all).all().map(\.keyText) == ["outer"])
    }

    @Test func theNameOfALockOrAnElectionIsNeverEmpty() async throws {
        let client = try await makeClient()
        #expect(try await failure { try await client.lock("") }.kind == .invalidArgument)
        #expect(try await failure { try await client.election("").keepLeading("me") { _ in } }.kind == .invalidArgument)
    }

    @Test(arguments: ["tenant/", ""]) func closingANamespaceLeavesItsClientOpen(prefix: String) async throws {
        let client = try await Client.connect(endpoints: sharedCluster().endpoints, callTimeout: .seconds(60))
        let lock = try await client.lock("\(UUID())", ttl: .seconds(600))
        await client.namespace(prefix).close()
        #expect(lock.state == .held)
        await client.close()
        #expect(lock.state == .lost(.clientClosed))
    }

    @Test func aRangeInATransactionIsCompleteOrFails() async throws {
        let client = try await makeClient()
        for key in ["a", "b", "c", "d"] {
            try await client.put(key, Data(count: 400_000))
        }
        let rejected = try await failure { try await client.txn(then: [.range(.all), .delete(.all)]) }
        #expect(rejected.kind == .invalidArgument)
        let results = try await client.txn(then: [.range(.all), .increment("n", by: 7)]).results
        guard case .range(let range) = results[0], case .increment(let sum) = results[1] else {
            throw Succeeded(answer: "\(results)")
        }
        #expect(try await failure { try range.keyValues }.kind == .invalidArgument)
        #expect(sum.value == 7)
    }

    @Test func aCursorLeadsThroughThePagesOfOneRevision() async throws {
        let client = try await makeClient()
        try await client.txn(then: [.put("a", ""), .put("b", ""), .put("c", "")])
        let first = try await client.rangePage(.all, limit: 2, descending: true)
        try await client.delete("a")
        let second = try await client.rangePage(.all, cursor: first.cursor, limit: 2, descending: true)
        #expect([first, second].map { $0.keyValues.map(\.keyText) } == [["c", "b"], ["a"]])
        #expect(second.cursor == nil)
    }

    @Test func aNegativeLimitIsRejected() async throws {
        let client = try await makeClient()
        #expect(try await failure { try await client.range(.all, limit: -1).all() }.kind == .invalidArgument)
        #expect(try await failure { try await client.txn(then: [.range(.all, limit: -1)]) }.kind == .invalidArgument)
    }

    @Test func aCacheThrowsWhatItCannotKnow() async throws {
        let (client, prefix) = (try await sharedCluster().client(), "\(UUID())/")
        try await client.put(prefix + "theme", "dark")
        let cache = try await client.lazyCache(.prefix(prefix))
        try await cache.waitLoaded()
        #expect(try cache.get(prefix + "theme")?.valueText == "dark")
        #expect(cache.isLoaded && cache.error == nil)
        for outside in ["theme", ""] {
            #expect(try await failure { try cache.get(outside) }.kind == .invalidArgument)
        }
        await client.close()
        #expect(try await failure { try cache.get(prefix + "theme") }.kind == .closed)
        #expect(try await failure { try cache.range() }.kind == .closed)
        #expect(cache.error?.kind == .closed)
    }

    @Test func theBlockOfATakenLockDoesNotRun() async throws {
        let client = try await makeClient()
        let taken = try await client.withLockNow("l") { _ in
            try await failure { try await client.withLockNow("l") { _ in Issue.record("it ran without the lock") } }
        }
        #expect(taken.kind == .locked)
    }

    @Test func aLossCancelsEveryKindOfBlock() async throws {
        let client = try await makeClient()
        @Sendable func lose(_ lease: UInt64) async throws {
            try await client.revokeLease(lease)
            await untilCancelled()
        }
        let run = try await win(client, "job")
        let blocks: [@Sendable () async throws -> Void] = [
            { try await client.withLock("l") { try await lose($0.lease) } },
            { try await client.withLockNow("n") { try await lose($0.lease) } },
            { try await client.election("e").withLeadership("me") { try await lose($0.lease) } },
            { try await client.withLease(.seconds(10)) { try await lose($0.id) } },
            { try await run.execute { try await lose(run.lock.lease) } },
        ]
        for block in blocks {
            #expect(try await failure(block).kind == .leaseNotFound)
        }
    }

    @Test func aLossFailsABlockThatItDoesNotCancelAndKeepsItsError() async throws {
        struct Failure: Error {}
        let client = try await makeClient()
        let lost = try await failure {
            try await client.withLock("l", cancelOnLoss: false) { lock in
                try await client.revokeLease(lock.lease)
                await lock.lost()
                #expect(!Task.isCancelled)
                throw Failure()
            }
        }
        #expect(lost.kind == .leaseNotFound && lost.cause is Failure)
    }

    @Test func aLeaderThatReturnsAfterALossCampaignsAgain() async throws {
        let client = try await makeClient()
        var terms = 0
        let last = try await client.election("e").keepLeading("me") { leadership in
            terms += 1
            if terms == 1 {
                try await client.revokeLease(leadership.lease)
                await untilCancelled()
            }
            return terms
        }
        #expect(last == 2)
    }

    @Test func aLeadersWorkThatWasCutShortHasNotFinished() async throws {
        let client = try await sharedCluster().client()
        let result = try await client.election("\(UUID())").keepLeading("me") { _ in
            Task.detached { await client.close(within: .seconds(600)) }
            await untilCancelled()
            return "migrated"
        }
        #expect(result == nil)

        let (begun, begins) = AsyncStream.makeStream(of: Void.self)
        let leader = Task {
            try await makeClient().election("e").keepLeading("me") { _ in
                begins.yield()
                await untilCancelled()
            }
        }
        for await _ in begun { break }
        leader.cancel()
        await #expect(throws: CancellationError.self) { try await leader.value }
    }

    @Test func aJobThatReturnsBecauseItsClientClosesIsAbandoned() async throws {
        let (client, name) = (try await sharedCluster().client(), "\(UUID())")
        let run = try await win(client, name)
        let stopped = try await failure {
            try await run.execute {
                Task.detached { await client.close(within: .seconds(600)) }
                await untilCancelled()
            }
        }
        #expect(stopped.kind == .leaseNotFound)
        let again = try await sharedCluster().client().once(name, scheduled: run.record.scheduled)
        guard case .skipped(_, let last) = again else { throw Succeeded(answer: "\(again)") }
        #expect(last.status == .abandoned)
    }

    @Test func aJobThatSucceedsWhileItsClientClosesIsRecorded() async throws {
        let (client, name) = (try await sharedCluster().client(), "\(UUID())")
        let run = try await win(client, name)
        try await run.execute(cancelOnLoss: false) {
            Task.detached { await client.close(within: .seconds(600)) }
            try await eventually { !run.lock.isHeld }
        }
        let again = try await sharedCluster().client().once(name, scheduled: run.record.scheduled)
        guard case .skipped(_, let last) = again else { throw Succeeded(answer: "\(again)") }
        #expect(last.status == .succeeded)
    }

    @Test func anUnknownErrorKeepsItsNumber() {
        var error = DEngineError(.locked, .notApplied, "")
        #expect("\(error.kind)" == "locked")
        error.code = 9999
        #expect(error.kind == .unrecognized && error.code == 9999)
    }
}

private func win(_ client: Client, _ job: String) async throws -> JobRun {
    let result = try await client.once(job, scheduled: Date(timeIntervalSince1970: 1_600_000_000), ttl: .seconds(60))
    guard case .won(let run) = result else { throw Succeeded(answer: "\(result)") }
    return run
}

/// Returns normally once the task is cancelled, as work does that leaves its loop.
private func untilCancelled() async {
    try? await eventually { false }
}

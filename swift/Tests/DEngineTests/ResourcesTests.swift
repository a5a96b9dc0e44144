import DEngine
import Foundation
import Testing

@Suite(.timeLimit(.minutes(5)))
struct ResourcesTests {
    @Test func aWatchReturnsOnlyChangesAndItsRevisionFollowsAllOfThem() async throws {
        let client = try await makeClient()
        let watch = try await client.watch(.key("settings"))
        let next = Task { try await watch.next() }
        let elsewhere = try await client.put("something else", "").header.revision
        try await eventually {
            try await client.put("something else", "")
            return watch.revision >= elsewhere
        }
        try await client.put("settings", "new")
        #expect(try await next.value.events.map(\.key.text) == ["settings"])

        let all = try await client.watch(.key("settings"), progress: true)
        let later = try await client.put("something else", "").header.revision
        for try await update in all where update.revision >= later && update.events.isEmpty { break }
    }

    @Test func whatComesForACancelledTaskIsNotLostWithIt() async throws {
        let client = try await makeClient()
        let watch = try await client.watch(.key("a"), only: .puts, keysOnly: true)
        await #expect(throws: CancellationError.self) {
            _ = try await cancelledTooLate({ try await watch.next() }, cause: { try await client.put("a", "one") })
        }
        var events: [Watch.Event] = []
        while events.isEmpty {
            events = try await watch.next(timeout: .seconds(60)).events
        }
        guard case .put(let keyValue, _) = events[0], events.count == 1 else {
            Issue.record("\(events)")
            return
        }
        #expect(keyValue.key.text == "a" && keyValue.value.isEmpty)

        let leadership = try await client.election("e").campaign("one")
        let leaders = try await client.election("e").observe()
        #expect(try await leaders.next()?.value.text == "one")
        await #expect(throws: CancellationError.self) {
            _ = try await cancelledTooLate({ try await leaders.next() }, cause: { try await leadership.resign() })
        }
        #expect(try await leaders.next(timeout: .seconds(60)) == nil)

        let lock = try await client.lock("l")
        await #expect(throws: CancellationError.self) {
            _ = try await cancelledTooLate({ try await client.lock("l") }, cause: { try await lock.release() })
        }
        try await client.lock("l", timeout: .seconds(60)).release()
    }

    @Test func aReaderThatTakesOverMissesNothing() async throws {
        let client = try await makeClient()
        let watch = try await client.watch(.key("a"), only: .puts)
        let steps = Steps()
        steps.queue.suspend()
        let reader = Task(executorPreference: steps) {
            var values: [String] = []
            while values.count < 2 {
                for case .put(let keyValue, _) in try await watch.next().events {
                    values.append(keyValue.value.text)
                }
            }
            return values
        }
        await #expect(throws: CancellationError.self) {
            _ = try await cancelledTooLate {
                try await watch.next()
            } cause: {
                try await client.put("a", "one")
            } meanwhile: {
                steps.queue.resume()
                steps.finish()
                try await client.put("a", "two")
            }
        }
        #expect(try await reader.value == ["one", "two"])
    }

    @Test func aReaderWaitsForAnotherOneAsLongAsItWantsTo() async throws {
        let client = try await makeClient()
        let watch = try await client.watch(.key("a"))
        let steps = Steps()
        let first = Task(executorPreference: steps) { for try await _ in watch {} }
        steps.finish()
        let late = try await failure { while true { _ = try await watch.next(timeout: .milliseconds(10)) } }
        #expect(late.kind == .deadlineExceeded)
        let second = Task { for try await _ in watch {} }
        second.cancel()
        await #expect(throws: CancellationError.self) { try await second.value }
        first.cancel()
        await #expect(throws: CancellationError.self) { try await first.value }
    }

    @Test func aReaderWaitsForALimitedTime() async throws {
        let client = try await makeClient()
        let watch = try await client.watch(.key("a"))
        // Updates without events still come.
        let late = try await failure { while true { _ = try await watch.next(timeout: .milliseconds(10)) } }
        #expect(late.kind == .deadlineExceeded)
    }

    @Test func aWatchFromASnapshotMissesNothing() async throws {
        let client = try await makeClient()
        try await client.put("a", "one")
        let (keyValues, watch) = try await client.watchFromSnapshot(.all)
        try await client.put("a", "two")
        #expect(keyValues.map(\.value.text) == ["one"])
        for try await update in watch {
            guard case .put(let keyValue, _)? = update.events.first else { continue }
            #expect(keyValue.value.text == "two")
            return
        }
    }

    @Test func aCacheFollowsItsKeys() async throws {
        let client = try await makeClient()
        try await client.put("a/1", "one")
        let cache = try await client.cache(.prefix("a/"))
        #expect(try cache.get("a/1")?.value.text == "one")
        #expect(cache.state == .fresh)
        let written = try await client.put("a/2", "two").header.revision
        try await cache.wait(for: written)
        #expect(cache.revision >= written)
        #expect(try cache.range().map(\.key.text) == ["a/1", "a/2"])
        #expect(try cache.get("a/3") == nil)
    }

    @Test func aLockIsForOneAtATime() async throws {
        let client = try await makeClient()
        let first = try await client.withLock("l") { lock in
            let other = try await failure { try await client.lockNow("l") }
            #expect(lock.isHeld && other.kind == .locked)
            return lock.token
        }
        let next = try await client.lockNow("l")
        #expect(next.token > first)
        #expect(next.token == FencingToken(epoch: next.token.epoch, revision: next.token.revision))
        try await next.release()
        await next.lost()
        #expect(!next.isHeld)
    }

    @Test func onlyWhoStillHoldsALockOrLeadsCanWrite() async throws {
        let client = try await makeClient()
        let lock = try await client.lock("l")
        let leadership = try await client.election("e").campaign("one")
        func written() async throws -> [Bool] {
            let byHolder = try await client.txn(when: [lock.stillHeld], then: [.put("report", "")])
            let byLeader = try await client.txn(when: [leadership.stillLeads], then: [.put("report", "")])
            return [byHolder.succeeded, byLeader.succeeded]
        }
        #expect(try await written() == [true, true])
        try await lock.release()
        #expect(try await written() == [false, true])
        try await leadership.resign()
        #expect(try await written() == [false, false])
    }

    @Test func aBlockThatEndsAfterALossThrows() async throws {
        let client = try await sharedCluster().client()
        let lost = try await failure {
            try await client.withLock("\(UUID())") { lock in
                try await client.revokeLease(lock.lease)
                await lock.lost()
            }
        }
        #expect(lost.kind == .leaseNotFound && lost.outcome == .unknown)
        let hidden = try await failure {
            try await client.withLock("\(UUID())") { lock -> Int in
                try await client.revokeLease(lock.lease)
                await lock.lost()
                throw CancellationError()
            }
        }
        #expect(hidden.kind == .leaseNotFound)
    }

    @Test func aBlockThatClosesItsClientSucceedsAndReleases() async throws {
        let (client, name) = (try await sharedCluster().client(), "\(UUID())")
        try await client.withLock(name, ttl: .seconds(3600)) { _ in await client.close() }
        try await sharedCluster().client().lock(name, timeout: .seconds(60)).release(timeout: .seconds(60))
    }

    @Test func aLossCancelsABlockButNotItsCaller() async throws {
        let client = try await makeClient()
        let lost = try await failure {
            try await client.election("e").withLeadership("one") { leadership in
                try await client.revokeLease(leadership.lease)
                try await Task.sleep(for: .seconds(3600))
            }
        }
        #expect(lost.kind == .leaseNotFound && lost.outcome == .unknown && !Task.isCancelled)
        // A release is no loss.
        let value = try await client.withLock("l") { lock in
            try await lock.release()
            return try await client.get("missing").value
        }
        #expect(value == nil)
    }

    @Test func closingCancelsARunAndAbandonsIt() async throws {
        let (client, name, now) = (try await sharedCluster().client(), "\(UUID())", Date())
        guard case .won(let run) = try await client.once(name, scheduled: now, ttl: .seconds(3600)) else {
            throw Succeeded(answer: "skipped")
        }
        let lost = try await failure {
            try await run.execute {
                Task.detached { await client.close(within: .seconds(3600)) }
                try await Task.sleep(for: .seconds(3600))
            }
        }
        #expect(lost.kind == .leaseNotFound && lost.message.contains("the client was closed"))
        let next = try await sharedCluster().client().once(name, scheduled: now, takeover: true)
        guard case .won(let second) = next else { throw Succeeded(answer: "\(next)") }
        try await second.finish()
    }

    @MainActor @Test(arguments: [false, true]) func workUnderALockStaysOnItsActor(cancelOnLoss: Bool) async throws {
        var done = 0
        let client = try await makeClient()
        try await client.withLock("l", cancelOnLoss: cancelOnLoss) { _ in
            MainActor.assertIsolated()
            done += 1
        }
        #expect(done == 1)
    }

    @Test func aLockIsGivenBackByWorkThatFailsOrIsCancelled() async throws {
        let client = try await makeClient()
        struct Failure: Error {}
        await #expect(throws: Failure.self) { try await client.withLock("l") { _ in throw Failure() } }

        let (begun, begins) = AsyncStream.makeStream(of: Void.self)
        let work = Task {
            try await client.withLock("l") { _ in
                begins.yield()
                try await Task.sleep(for: .seconds(3600))
            }
        }
        for await _ in begun { break }
        work.cancel()
        await #expect(throws: CancellationError.self) { try await work.value }
        #expect(try await client.lockNow("l").isHeld)
    }

    @Test func anElectionHasOneLeader() async throws {
        let client = try await makeClient()
        let election = client.election("e")
        let leaders = try await election.observe().makeAsyncIterator()
        #expect(try await leaders.next() == .some(nil))

        let leadership = try await election.campaign("one")
        #expect(leadership.isLeader)
        #expect(try await leaders.next()??.value.text == "one")
        try await leadership.resign()
        try await eventually { try await election.leader() == nil }
    }

    @Test func keysEndWithTheirLease() async throws {
        let client = try await makeClient()
        try await client.withLease(.seconds(10)) { lease in
            #expect(lease.isAlive && lease.ttl == .seconds(10))
            try await client.put("a", "one", lease: lease.id)
            let counted = try await client.leaseTimeToLive(lease.id)
            #expect(counted.keyCount == 1 && counted.keys.isEmpty)
            #expect(try await client.leases().contains { $0.id == lease.id && $0.keyCount == 1 })
        }
        #expect(try await client.get("a").keyValue == nil)
    }
}

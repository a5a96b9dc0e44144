import DEngine
import Foundation
import Testing

/// What the conformance suite cannot show of updates, options and errors.
@Suite(.timeLimit(.minutes(5)))
struct UpdatesTests {
    struct Planned: Error {}

    @Test func fiftyTasksUpdateOneKey() async throws {
        let client = try await makeClient()
        try await withThrowingDiscardingTaskGroup { group in
            for _ in 0..<50 {
                group.addTask { try await client.update("notes") { .put(($0?.valueText ?? "") + "x") } }
            }
        }
        #expect(try await client.get("notes").value?.count == 50)
    }

    @Test func anUpdateThatFailsOrIsCancelledWritesNothingAndPassesItsTurnOn() async throws {
        let client = try await makeClient()
        await #expect(throws: Planned.self) { try await client.update("a") { _ in throw Planned() } }
        let cancelled = Task {
            try await client.update("a") { _ in
                withUnsafeCurrentTask { $0?.cancel() }
                return .put("one")
            }
        }
        await #expect(throws: CancellationError.self) { try await cancelled.value }
        let kept = try await client.update("a") { _ in .keep }
        #expect(!kept.changed && kept.keyValue == nil)
    }

    @MainActor @Test func theClosureOfAnUpdateRunsOnTheCallersActor() async throws {
        var calls = 0
        try await makeClient().update("a") { _ in
            MainActor.assertIsolated()
            calls += 1
            return .put("")
        }
        #expect(calls == 1)
    }

    @Test func anEmptyValueIsWrittenAndDeletesNothing() async throws {
        let client = try await makeClient()
        let created = try await client.put("a", "", if: .revision(0))
        #expect(try await client.get("a").keyValue?.modRevision == created.header.revision)
        #expect(try await client.compareAndSwap("a", expected: "", "one", ttl: .seconds(600)).succeeded)
        #expect(try await failure { try await client.delete("a", if: .absent) }.kind == .invalidArgument)
    }

    @Test func aJobTakesItsNextTimeAndARetention() async throws {
        let client = try await makeClient()
        let times = [1000, 2000, 3000].map { Date(timeIntervalSince1970: $0) }
        guard case .won(let first) = try await client.once("a", scheduled: times[0], nextTime: times[1]) else {
            throw Planned()
        }
        try await first.finish()
        guard case .won(let third) = try await client.once("a", scheduled: times[2]) else { throw Planned() }
        #expect(first.record.warning == nil && third.record.warning != nil)
        try await third.finish()
        #expect(try await client.jobs().first?.missed.map(\.scheduled) == [times[1]])

        let brief = client.namespace("brief/")
        guard case .won(let run) = try await brief.once("b", scheduled: times[0], retention: .seconds(600)) else {
            throw Planned()
        }
        try await run.finish()
        #expect(try await brief.range(.all).all().allSatisfy { $0.lease != nil })
    }

    @Test func aClosedCacheCannotBeRead() async throws {
        let cache = try await makeClient().cache(.all)
        cache.close()
        cache.close()
        #expect(cache.state == .ended)
        #expect(try await failure { try cache.get("a") }.kind == .closed)
    }

    @Test func aPrivateKeyIsNotPrinted() {
        let tls = Client.TLS(caFile: "ca.pem", keyPEM: "sesame")
        var dumped = ""
        dump(tls, to: &dumped)
        for text in ["\(tls)", String(reflecting: tls), dumped] {
            #expect(text.contains("ca.pem") && !text.contains("sesame"))
        }
    }

    @Test func anEmptySecretIsRejected() async throws {
        #expect(try await failure { try Client(tls: .init(caPEM: "")) }.kind == .invalidArgument)
        #expect(try await failure { try Client(user: "app", passwordFile: "") }.kind == .invalidArgument)
    }
}

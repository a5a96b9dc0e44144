import Foundation
import Testing

@testable import DEngine

@Suite(.timeLimit(.minutes(5)))
struct ClientTests {
    @Test func theVersionIsThatOfTheWorkspace() throws {
        let manifest = URL(filePath: #filePath).appending(path: "../../../../Cargo.toml").standardized
        let workspace = try String(contentsOf: manifest, encoding: .utf8).split(separator: "[workspace.package]")[1]
        #expect(workspace.contains("version = \"\(Client.version)\""))
    }

    @Test func aNamespaceSeesItsKeysAlone() async throws {
        let client = try await makeClient()
        let inner = client.namespace("inner/")
        try await inner.put("a", "one")
        try await client.put("b", "two")
        #expect(try await inner.range(.all).all().map(\.key.text) == ["a"])
        #expect(try await client.range(.all).all().map(\.key.text) == ["b", "inner/a"])
    }

    @Test func theClusterSaysWhoItIs() async throws {
        let client = try await makeClient()
        // On a busy machine, a node may briefly not be sure that it leads.
        try await eventually {
            let members = try await client.members()
            guard let leader = members.leader else { return false }
            #expect(members.members.map(\.id) == [leader.id])
            let status = try await client.status(of: leader.clientAddress)
            return status.isReady && status.role == .leader && status.leader?.id == leader.id && status.uptime > .zero
        }
        #expect(client.stats.calls > 0)
    }

    @Test func aCancelledTaskSendsNothing() async throws {
        let client = try await makeClient()
        let put = Task {
            while !Task.isCancelled { await Task.yield() }
            try await client.put("a", "one")
        }
        put.cancel()
        await #expect(throws: CancellationError.self) { try await put.value }
        #expect(try await client.get("a").keyValue == nil)
    }

    @Test func whatIsLongerThanAMessageCanBeIsRefused() async throws {
        let client = try await makeClient()
        for length in [2 << 20, 1 << 28] {
            let error = try await failure { try await client.put("a", Data(count: length)) }
            #expect(error.kind == .resourceExhausted && error.outcome == .notApplied)
            #expect(error.message.contains("request_bytes_max"))
        }
    }

    @Test func aLoopOverAWatchEndsWithItsClient() async throws {
        let client = try await sharedCluster().client()
        let watch = try await client.watch(.key("a"))
        let reader = Task { for try await _ in watch {} }
        await client.close(within: .seconds(30))
        let ended = try await failure { try await reader.value }
        #expect(ended.kind == .closed)
    }

    @Test func aForgottenClientEnds() async throws {
        weak var calls: Calls?
        do {
            let client = try await Client(
                endpoints: sharedCluster().endpoints, callTimeout: .seconds(60), onWarning: { _ in })
            _ = try await client.get("a")
            calls = client.core.calls
        }
        try await eventually { calls == nil }
    }

    @Test func aForgottenClientKeepsItsLockAndRegistrationAndStillWarns() async throws {
        let (warnings, log) = AsyncStream.makeStream(of: String.self)
        let (other, name) = (try await sharedCluster().client(), "\(UUID())")
        weak var calls: Calls?
        do {
            let client = try await Client(
                endpoints: sharedCluster().endpoints, callTimeout: .seconds(60), onWarning: { log.yield($0) })
            calls = client.core.calls
            _ = try await client.lock(name, ttl: .seconds(3600))
            _ = try await client.register(name, "up")
        }
        try await eventually { calls == nil }
        #expect(try await failure { try await other.lockNow(name) }.kind == .locked)
        try await other.put(name, "successor")
        for await warning in warnings where warning.contains(name) { break }
    }

    @Test func keysAndValuesPrintAsText() {
        let keyValue = KeyValue(key: "a\n", value: Data([0xff, 1]))
        #expect(keyValue.keyText == "a\n")
        let events: [Watch.Event] = [.delete(key: keyValue.key, revision: 2, previous: keyValue)]
        let printed = "\(Watch.Update(revision: 2, events: events))"
        #expect(printed.contains(#"delete(key: "a\n", revision: 2, previous: KeyValue(key: "a\n", value: 0xff01,"#))
    }

    @Test func aForgottenCacheEnds() async throws {
        let client = try await makeClient()
        let handle = try await client.cache(.all).handle
        #expect(client.library.copy(handle).state == .ended)
    }

    @Test func aForgottenLockIsGivenUp() async throws {
        let (client, name) = (try await sharedCluster().client(), "\(UUID())")
        let lock = try await client.lock(name, ttl: .seconds(3600))
        client.library.forget(lock.held.handle)
        #expect(!lock.isHeld)
        try await client.lock(name).release()
    }

    @Test(arguments: [Consistency.linearizable, .lease, .eventual])
    func aClientReadsAsFreshAsItIsTold(consistency: Consistency) async throws {
        let client = try await sharedCluster().client(consistency: consistency, monotonicReads: true)
            .namespace("\(UUID())/")
        try await client.put("a", "one")
        #expect(try await client.get("a").value?.text == "one")
    }

    @Test func optionsThatCannotServeAreRefused() async throws {
        let missing = try await failure { try Client(tls: .init(caFile: "/no/such/file")) }
        #expect(missing.kind == .invalidArgument)
        #expect(missing.localizedDescription.contains("/no/such/file"))
        let empty = try await failure { try Client(endpoints: [""]) }
        #expect(empty.kind == .invalidArgument)
    }
}

struct WireTests {
    @Test(arguments: [0, 1, 127, 128, 300, 1 << 32, UInt64.max])
    func numbersComeBack(number: UInt64) throws {
        var writer = Writer()
        writer.message(6) { keyValue in
            keyValue.data(1, Data(repeating: 1, count: 20_000))
            keyValue.number(6, number)
        }
        let page = try Opened(reading: Data(writer.bytes))
        #expect(page.keyValues.first?.key.count == 20_000)
        #expect(page.keyValues.first?.lease ?? 0 == number)
    }

    @Test func whatIsCutOffOrNoMessageIsAnError() throws {
        var writer = Writer()
        writer.message(1) { $0.number(3, 300) }
        for length in 1..<writer.bytes.count {
            #expect(throws: DEngineError.self) { try PutResponse(reading: Data(writer.bytes[..<length])) }
        }
        #expect(throws: DEngineError.self) { try PutResponse(reading: Data(repeating: 0xff, count: 20)) }
        // Fields of a newer version are ignored.
        #expect(try PutResponse(reading: Data([0x79, 1, 2, 3, 4, 5, 6, 7, 8, 0x7d, 1, 2, 3, 4, 0x18, 7])).lease == 7)
    }

    @Test func timesTravelAsWholeNumbers() {
        #expect(Duration.seconds(2).milliseconds == 2000)
        #expect(Duration.microseconds(1500).microseconds == 1500)
        #expect(Duration.nanoseconds(1).milliseconds == 1)
        #expect(Duration.seconds(-5).microseconds == 1)
        #expect(Duration.seconds(Int64.max).microseconds > 1 << 59)
    }

    @Test func aPrefixEndsBeforeTheNextKey() {
        #expect(KeyRange.prefix("a/") == .between("a/", "a0"))
        #expect(KeyRange.prefix(Data([1, 255])) == .between(Data([1, 255]), Data([2])))
        #expect(KeyRange.prefix(Data([255])) == .from(Data([255])))
    }
}

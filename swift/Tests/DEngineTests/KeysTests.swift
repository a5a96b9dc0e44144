import DEngine
import Foundation
import Testing

@Suite(.timeLimit(.minutes(5)))
struct KeysTests {
    @Test func keysAndValuesAreTextOrData() async throws {
        let client = try await makeClient()
        try await client.put("greeting", "hello")
        let greeting = try await client.get(Data("greeting".utf8))
        #expect(greeting.value == Data("hello".utf8))
        #expect(greeting.keyValue?.lease == nil)
        #expect(try await client.get(["missing", "greeting"]).values == [nil, greeting.value])
        #expect(try await client.compareAndSwap("greeting", expected: nil, Data()).current?.value == greeting.value)
    }

    @Test func aRangeOfManyPagesIsOneWhole() async throws {
        let client = try await makeClient()
        // More keys than fit into a page.
        let value = Data(repeating: 7, count: 100_000)
        let names = (10..<40).map(String.init)
        for name in names {
            try await client.put("many/" + name, value)
        }
        var seen: [String] = []
        for try await keyValue in client.range(.prefix("many/")) {
            // A key that is written meanwhile is not part of the range.
            try await client.put("many/99", value)
            seen.append(String(keyValue.key.text.dropFirst(5)))
            #expect(keyValue.value == value)
        }
        #expect(seen == names)

        let last = try await client.range(.between("many/", "many/99"), limit: 25, descending: true, keysOnly: true)
            .all()
        #expect(last.map(\.key.text) == names.reversed().prefix(25).map { "many/" + $0 })
        #expect(last.map(\.value) == Array(repeating: Data(), count: 25))
        #expect(try await client.count(.prefix("many/")) == 31)
        #expect(try await client.range(.from("many/99")).all().map(\.key.text) == ["many/99"])
    }

    @Test func aTransactionSaysWhetherARangeGoesOn() async throws {
        let client = try await makeClient()
        let written = try await client.txn(when: [.missing("a")], then: [.put("a", ""), .put("b", "")])
        #expect(written.succeeded)
        let read = try await client.txn(when: [.exists("a")], then: [.range(.all, limit: 1)], .linearizable)
        guard case .range(let first) = read.results[0], first.more else {
            Issue.record("\(read)")
            return
        }
        #expect(try first.keyValues.map(\.key.text) == ["a"])
    }

    @Test func aThousandTasksShareAClient() async throws {
        let client = try await makeClient()
        try await withThrowingTaskGroup(of: Void.self) { tasks in
            for number in 0..<1000 {
                tasks.addTask {
                    try await client.put("\(number)", "\(number)")
                    #expect(try await client.get("\(number)").value?.text == "\(number)")
                }
            }
            try await tasks.waitForAll()
        }
        #expect(try await client.count(.all) == 1000)
    }
}

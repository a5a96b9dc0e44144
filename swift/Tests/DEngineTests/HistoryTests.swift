import DEngine
import Foundation
import Testing

/// The conformance suite checks the changes themselves.
@Suite(.timeLimit(.minutes(5)))
struct HistoryTests {
    /// Returns the revisions, newest first. A page holds only a few of these changes.
    private func putLarge(_ client: Client, _ key: String) async throws -> [UInt64] {
        var revisions: [UInt64] = []
        for _ in 0..<6 {
            revisions.insert(try await client.put(key, Data(count: 200_000)).header.revision, at: 0)
        }
        return revisions
    }

    @Test func eachIterationHasAllPagesAndNoChangeMadeDuringIt() async throws {
        let client = try await makeClient()
        let revisions = try await putLarge(client, "a")
        let history = client.history("a")
        var seen: [UInt64] = []
        for try await change in history {
            try await client.delete("a")
            seen.append(change.revision)
        }
        #expect(seen == revisions)

        let changes = try await history.all()
        #expect(changes.dropFirst().map(\.revision) == revisions)
        let deletion = try #require(changes.first)
        #expect(deletion.keyText == "a" && deletion.previous?.modRevision == revisions.first)
        #expect(deletion.keyValue == nil && deletion.time == nil && deletion.author == nil)
    }

    @Test func aFailedPageFailsTheIteration() async throws {
        let (client, key) = (try await sharedCluster().client(), "\(UUID())")
        _ = try await putLarge(client, key)
        let error = try await failure {
            for try await _ in client.history(key) {
                await client.close()
            }
        }
        #expect(error.kind == .closed)
    }

    @Test func theBeginIsKnownWithoutAnIterationAndWithoutChanges() async throws {
        let history = try await makeClient().history(.prefix("none/"))
        let begin = try await history.begin()
        #expect(begin.revision == 0 && begin.time == nil)
        #expect(try await history.all().isEmpty)
    }

    @Test func aChangePrintsItsKeyAndValuesAsText() async throws {
        let client = try await makeClient()
        try await client.put("theme", "dark")
        let printed = "\(try await client.history("theme").all())"
        #expect(printed.hasPrefix(#"[KeyChange(key: "theme", revision: "#) && printed.contains(#"value: "dark""#))
    }

    @Test func aNegativeLimitIsRejected() async throws {
        let client = try await makeClient()
        #expect(try await failure { try await client.history("a", limit: -1).all() }.kind == .invalidArgument)
    }
}

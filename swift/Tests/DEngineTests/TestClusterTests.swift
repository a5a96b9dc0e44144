import DEngine
import DEngineTesting
import Foundation
import Testing

@Suite(.timeLimit(.minutes(5)))
struct TestClusterTests {
    @Test func aTestCausesAFailover() async throws {
        let cluster = try await TestCluster.start(nodes: 3)
        let client = try cluster.client(onWarning: { _ in })
        let first = try await cluster.leader()
        try await cluster.pause(first)
        let second = try await cluster.leader()
        #expect(second != first)

        try await cluster.kill(second)
        let readiness = await client.readiness()
        #expect(!readiness.isReady && !readiness.reason.isEmpty)

        try await cluster.resume(first)
        try await cluster.restart(second)
        try await eventually { await client.readiness(timeout: .seconds(60)).isReady }
        try await cluster.pause(first)
        await cluster.close()
        #expect(await client.readiness().reason == "the client was closed")
    }

    @Test func aNodeKeepsItsDataHoweverItEnds() async throws {
        let cluster = try await TestCluster.start()
        try await cluster.client().put("a", "one")
        try await cluster.pause(0)
        try await cluster.stop(0)
        try await cluster.stop(0)
        #expect(try await failure { try await cluster.leader() }.kind == .unavailable)
        #expect(try await failure { try await cluster.pause(0) }.kind == .invalidArgument)
        let outage = try await failure { try await cluster.client().get("a", timeout: .milliseconds(100)) }
        #expect(outage.isRetryable)

        try await cluster.restart(0)
        _ = try await cluster.leader()
        try await cluster.restart(0)
        #expect(try await cluster.client().get("a").value?.text == "one")
        #expect(try await failure { try await cluster.kill(1) }.kind == .invalidArgument)
        await cluster.close()
        #expect(try await failure { try await cluster.restart(0) }.kind == .closed)
    }

    @Test func aRejectedSettingFailsTheStartWithTheLog() async throws {
        let settings = ["raft.election.election_timeout_max": "soon"]
        let error = try await failure { try await TestCluster.start(settings: settings) }
        #expect(error.message.contains("a node has exited") && error.message.contains("soon"))
    }
}

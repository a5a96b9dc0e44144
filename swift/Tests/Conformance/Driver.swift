import DEngine
import Foundation
import Synchronization

/// The open resources, and the operations in flight.
final class Driver: Sendable {
    private struct State {
        var clients: [String: Client] = [:]
        var tasks: [UInt64: Task<Void, Never>] = [:]
        var opened: [UInt64: any Sendable] = [:]
        var last: UInt64 = 0
    }
    private let state = Mutex(State())

    @TaskLocal static var traceparent: String?

    struct Unknown: Error {
        let what: String
    }

    /// Starts an operation. It must be known before the next line is read, which may cancel it.
    func begin(_ line: Line) {
        state.withLock { state in
            state.tasks[line.id] = Task {
                let said: [String: Any]
                do {
                    said = ["answer": try await execute(line)]
                } catch {
                    said = ["error": failure(error)]
                }
                say(line.id, said)
            }
        }
    }

    private func say(_ id: UInt64, _ said: [String: Any]) {
        let said = said.merging(["id": id]) { $1 }
        guard let text = try? JSONSerialization.data(withJSONObject: said) else { fatalError("\(said) is no JSON") }
        state.withLock { state in
            state.tasks[id] = nil
            FileHandle.standardOutput.write(text + "\n".utf8)
        }
    }

    private func failure(_ error: any Error) -> [String: Any] {
        if error is CancellationError {
            return [
                "code": DEngineError.Kind.cancelled.rawValue, "outcome": DEngineError.Outcome.notApplied.rawValue,
                "revision": 0, "message": "\(error)", "retryable": false,
            ]
        }
        guard let error = error as? DEngineError else {
            return ["code": 0, "outcome": 0, "revision": 0, "message": "\(error)"]
        }
        return [
            "code": error.kind.rawValue, "outcome": error.outcome.rawValue, "revision": error.revision,
            "message": error.message, "permission_denied": error.isPermissionDenied, "retryable": error.isRetryable,
            "cause": error.errorCause?.rawValue ?? 0,
        ]
    }

    func client(_ name: String) throws -> Client {
        guard let client = state.withLock({ $0.clients[name] }) else { throw Unknown(what: "client \(name)") }
        return client
    }

    /// Keeps an open resource, and gives it a handle.
    func keep(_ resource: any Sendable) -> UInt64 {
        state.withLock { state in
            state.last += 1
            state.opened[state.last] = resource
            return state.last
        }
    }

    func find(_ handle: UInt64) -> (any Sendable)? {
        state.withLock { $0.opened[handle] }
    }

    private func open(_ with: Arguments) async throws -> Client {
        let (endpoints, onlyEndpoints) = (with.endpoints ?? [], with.onlyEndpoints ?? false)
        let tls = Client.TLS(
            caFile: with.tls?.caFile, certificateFile: with.tls?.certFile, keyFile: with.tls?.keyFile,
            caPEM: with.tls?.caPem, certificatePEM: with.tls?.certPem, keyPEM: with.tls?.keyPem)
        let callTimeout: Duration = with.callTimeoutMs.flatMap { $0 == 0 ? nil : .milliseconds($0) } ?? .seconds(5)
        guard with.connect == true else {
            return try Client(
                endpoints: endpoints, onlyEndpoints: onlyEndpoints, tls: tls, user: with.user, password: with.password,
                passwordFile: with.passwordFile, callTimeout: callTimeout, followRestore: with.followRestore ?? false,
                traceparent: { Driver.traceparent })
        }
        return try await Client.connect(
            endpoints: endpoints, onlyEndpoints: onlyEndpoints, tls: tls, user: with.user, password: with.password,
            passwordFile: with.passwordFile, callTimeout: callTimeout, followRestore: with.followRestore ?? false,
            traceparent: { Driver.traceparent })
    }

    private func execute(_ line: Line) async throws -> [String: Any] {
        let with = line.with
        switch line.do {
        case "hello":
            let can = "cancel history jobs lead lease_id namespace readiness secrets stop update_key write_if"
            return ["schema": 1, "can": can.components(separatedBy: " ")]
        case "open":
            let client = try await open(with)
            state.withLock { $0.clients[line.client] = client }
        case "close":
            let created = try client(line.client)
            let client = with.namespace.map(created.namespace) ?? created
            let timeout = with.withinMs.map(Duration.milliseconds)
            if let block = find(with.inside ?? 0) as? Block {
                await block.inside { await client.close(within: timeout) }
            } else {
                await client.close(within: timeout)
            }
        case "cancel":
            state.withLock { $0.tasks[with.id ?? 0] }?.cancel()
        case "token":
            guard let token = FencingToken(with.text ?? ""), let other = FencingToken(with.other ?? "") else {
                return ["valid": false, "text": "", "order": 0]
            }
            let order: Int = token == other ? 0 : token < other ? -1 : 1
            return ["valid": true, "text": "\(token)", "order": order]
        case "idle":
            // Blocks a thread without yielding, like a busy program.
            let end = ContinuousClock.now + .milliseconds(with.ms ?? 0)
            while ContinuousClock.now < end {}
        default:
            return try await Driver.$traceparent.withValue(with.traceparent) {
                try await call(line, client(line.client))
            }
        }
        return [:]
    }
}

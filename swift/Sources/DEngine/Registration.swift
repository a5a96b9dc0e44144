import Foundation

extension Client {
    /// Writes a key and keeps it present. It takes over an existing key.
    ///
    /// - Parameters:
    ///   - ttl: The TTL after which the key is deleted if this process dies. `nil` means 10 seconds.
    ///   - timeout: How long the first write waits through an outage. `nil` means no timeout.
    /// - Throws: At once if an error needs an operator, such as a missing permission.
    public func register(
        _ key: some DEngineBytes, _ value: some DEngineBytes, ttl: Duration? = nil, timeout: Duration? = nil
    ) async throws -> Registration {
        let opened = try await hold(.register, timeout: timeout) { request in
            request.register(key: key.dEngineBytes, value: value.dEngineBytes, ttlMs: ttl?.milliseconds ?? 0)
        }
        return Registration(self, opened)
    }

    /// Registers a key as ``register(_:_:ttl:timeout:)`` does, runs `body`, and closes the registration.
    ///
    /// - Returns: What `body` returns, even if no node can be reached to delete the key, which then expires.
    public func withRegistration<Result: Sendable>(
        _ key: some DEngineBytes, _ value: some DEngineBytes, ttl: Duration? = nil, timeout: Duration? = nil,
        isolation: isolated (any Actor)? = #isolation,
        _ body: (Registration) async throws -> Result
    ) async throws -> Result {
        let registration = try await register(key, value, ttl: ttl, timeout: timeout)
        do {
            let result = try await body(registration)
            try? await registration.close()
            return result
        } catch {
            try? await registration.close()
            throw error
        }
    }
}

/// Keeps a key present, and writes it again after an outage, a pause of the process or a deletion.
///
/// It lasts until ``close(timeout:)`` or ``Client/close(within:)``, even after the last reference to it is released.
public final class Registration: Sendable {
    /// The state of a registration.
    public enum State: UInt32, Sendable {
        /// The key exists and belongs to this registration.
        case registered = 1
        /// The key may be missing, and the client is writing it again.
        case pending
        /// Another client has written the key. The registration resumes once the key is deleted.
        case superseded
        /// An error needs an operator, such as a missing permission. The client keeps retrying.
        case failed
        /// The registration or its client was closed. Only this state is final.
        case closed
    }

    private let client: Client
    private let handle: UInt64

    fileprivate init(_ client: Client, _ opened: Opened) {
        self.client = client
        handle = opened.handle
    }

    deinit {
        client.library.detach(handle)
    }

    /// The current state. Sends no request.
    public var state: State { client.library.registrationState(handle) }

    /// Why the registration is superseded or has failed. It is `nil` in the other states.
    public var error: DEngineError? { client.library.holdError(handle) }

    /// The current state and then each new one. A brief state may be skipped. The sequence ends after ``State/closed``,
    /// or when the task is cancelled.
    public var states: States { States(registration: self) }

    /// Sets a new value and returns at once, also during an outage. ``waitRegistered(timeout:)`` waits for the write.
    public func update(_ value: some DEngineBytes) async throws {
        let _: Done = try await client.call(.proclaim, cancellable: false) { request in
            request.proclaim(handle: handle, value: value.dEngineBytes)
        }
    }

    /// Waits until the key exists with the latest value.
    ///
    /// - Parameter timeout: How long to wait. `nil` means no timeout.
    /// - Throws: ``error`` if the registration is superseded or has failed, or ``DEngineError/Kind/closed``.
    public func waitRegistered(timeout: Duration? = nil) async throws {
        let _: Done = try await client.call(.waitRegistered, timeout: timeout) { $0.handle(handle: handle) }
    }

    /// Deletes the key, unless another client has taken it over, and waits for that even if the task is cancelled. Even
    /// after an error, the registration is closed, and the deletion continues in the background.
    ///
    /// - Parameter timeout: How long to wait. `nil` means 5 seconds.
    public func close(timeout: Duration? = nil) async throws {
        defer { client.library.forget(handle) }
        do {
            let _: Done = try await client.call(.release, timeout: timeout, cancellable: false) { request in
                request.handle(handle: handle)
            }
        } catch let error as DEngineError where error.kind == .closed {
            // Closing the client has closed the registration.
        }
    }

    private func nextState(after known: State?) async throws -> StateChange {
        while true {
            do {
                return try await client.call(.nextState) { request in
                    request.nextState(handle: handle, known: UInt64(known?.rawValue ?? 0))
                }
            } catch let error as DEngineError where error.kind == .queueFull {
                // A full queue accepts the wait of only one loop over the states, and `States` cannot throw.
                try await Task.sleep(for: .seconds(1))
            }
        }
    }

    /// The states of a registration; see ``Registration/states``.
    public struct States: AsyncSequence, AsyncIteratorProtocol, Sendable {
        /// A state of the registration.
        public typealias Element = State
        let registration: Registration
        var known: State?

        /// Starts a loop over the states.
        public func makeAsyncIterator() -> States { self }

        /// Waits for the next state.
        public mutating func next() async -> State? {
            guard known != .closed else { return nil }
            let change = try? await registration.nextState(after: known)
            // Only a cancellation or the end of the client fails the wait.
            known = change?.state ?? .closed
            return change == nil && Task.isCancelled ? nil : known
        }
    }
}

private struct StateChange: Message {
    let state: Registration.State?

    init(reading bytes: UnsafeRawBufferPointer) throws(DEngineError) {
        let read = try StateChangeMessage(bytes)
        state = Registration.State(rawValue: UInt32(truncatingIfNeeded: read.state))
    }
}

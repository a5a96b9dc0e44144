import DEngine
import Foundation
import Testing

@Test func aCancelledTaskEndsItsStatesAndDeletesItsRegisteredKey() async throws {
    let client = try await makeClient()
    // Only the watch refers to the cache.
    let changes = try await client.cache(.prefix("")).watch().watch
    let instance = Task {
        try await client.withRegistration("a", "one", ttl: .seconds(600)) { registration in
            var seen: [Registration.State] = []
            for await state in registration.states {
                seen.append(state)
                withUnsafeCurrentTask { $0?.cancel() }
            }
            return seen
        }
    }
    let seen = try await instance.value
    #expect(seen == [.registered])
    var events: [Watch.Event] = []
    while events.count < 2 {
        events += try await changes.next(timeout: .seconds(60)).events
    }
    guard case .delete(_, _, let previous) = events[1] else { throw Succeeded(answer: "\(events)") }
    #expect(previous?.value.text == "one")
}

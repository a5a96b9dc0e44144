# No call exceeds its deadline, and one that is cancelled reports its outcome.
schema: 1
scenarios:
- name: a write that stands still $when ends in its time, in doubt
  cases:
  - {when: before it is applied, at: before-propose/Put, ends: {}}
  - {when: after it was applied, at: after-commit/Put, ends: {a: one}}
  steps:
  # A write opens the session, so that the put needs none of its time for that.
  - delete: {key: a}
  - fault: {at: $at, does: silence, times: 100}
  - put: {key: a, value: one}
    timeout_ms: 3000
    gives: {error: {code: DeadlineExceeded, outcome: Unknown}}
  ends: $ends

- name: a read without an answer ends in its time
  steps:
  - put: {key: a, value: one}
  - fault: {at: received/Get, does: silence, times: 100}
  # Served by the leader alone.
  - get: {key: a, consistency: lease}
    timeout_ms: 500
    gives: {error: {code: DeadlineExceeded, outcome: NotApplied}}

- name: a call without a time of its own has that of its client
  steps:
  - open: {call_timeout_ms: 3000}
  - delete: {key: a}
    timeout_ms: 40000
  - fault: {at: before-propose/Put, does: silence, times: 100}
  - put: {key: a, value: one}
    gives: {error: {code: DeadlineExceeded, outcome: Unknown}}

- name: a write that is cancelled $when says so
  cases:
  - {when: before it is applied, at: before-propose/Put, ends: {}}
  - {when: after it was applied, at: after-commit/Put, ends: {a: one}}
  steps:
  - get: {key: a}
  - fault: {at: $at, does: silence}
  - put: {key: a, value: one}
    begin: put
  - arrived: {Put: "1"}
  - cancel: put
  - await: put
    gives: {error: {code: Cancelled}}

- name: waiting for a lock ends in its time, and when it is cancelled
  steps:
  - open: {}
  - open: {client: other}
  - watch: {no_deletes: true}
    as: watch
  - lock: {name: l, ttl_ms: 600000}
  - lock: {name: l, ttl_ms: 600000}
    client: other
    begin: waits
  # Both clients are in the queue, and the second one knows it: cancelled earlier, its outcome could be unknown.
  - events: watch
    gives: {count: 2}
  - get: {key: a}
    client: other
  - cancel: waits
    client: other
  - await: waits
    # The request for the lock's lease may be in flight.
    gives: {error: {code: Cancelled}}
  - lock: {name: l, ttl_ms: 600000}
    client: other
    timeout_ms: 300
    gives: {error: {code: DeadlineExceeded}}

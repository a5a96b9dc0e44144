# Use at the wrong time is an error, never a crash or a hang.
schema: 1
scenarios:
- name: a client that is closed refuses every call, and closing it again does nothing
  steps:
  - put: {key: a, value: one}
  # On keys that do not change: a node that lags behind may still report the put.
  - watch: {start: b, end: c}
    as: watch
  - close: 0
  - close: 0
  - close: 1000
  - put: {key: a, value: two}
    gives: {error: {code: Closed, outcome: NotApplied}}
  - get: {key: a}
    gives: {error: {code: Closed, outcome: NotApplied}}
  - next: {handle: $watch.handle}
    gives: {error: {code: Closed}}
  ends: {a: {value: one, version: 1}}

- name: a client that is closed within a time lets its calls end
  steps:
  - get: {key: a}
  - fault: {at: before-propose/Put, does: "delay 300"}
  - put: {key: a, value: one}
    begin: put
  - arrived: {Put: "1"}
  - close: 30000
  - await: put
  ends: {a: one}

- name: a client that is closed at once ends its calls, and says what became of them
  steps:
  - get: {key: a}
  - fault: {at: after-commit/Put, does: silence}
  - put: {key: a, value: one}
    begin: put
  - arrived: {Put: "1"}
  - close: 0
  - await: put
    gives: {error: {code: Closed, outcome: Unknown}}

- name: a program ends with calls in flight
  steps:
  - get: {key: a}
  - fault: {at: before-propose/Put, does: silence, times: 100}
  - put: {key: a, value: one}
    begin: put
  - arrived: {Put: "1"}
  - exit: {}
  ends: {}

- name: after a fork, the child has no use of a watch of its parent, and opens its own client
  steps:
  - put: {key: a, value: one}
  - {watch: {}, as: watch}
  - fork: {}
  - next: {handle: $watch.handle}
    gives: {error: {code: UsedAfterFork, outcome: NotApplied}}
  - open: {client: child}
  - put: {key: b, value: two}
    client: child
  - exit: {}
    gives: {status: 0}
  - put: {key: c, value: three}
  ends: {a: {value: one, version: 1}, b: two, c: three}

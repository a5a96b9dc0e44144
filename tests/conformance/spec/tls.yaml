# Which clients are admitted, and which errors the others get.
schema: 1
cluster: tls
scenarios:
- name: a client that shows its certificate works as any other
  steps:
  - open: {tls: shows}
  - put: {key: a, value: one}
  - get: {key: a}
    gives: {kv: {value: one}}
  - watch: {}
    as: watch
  - put: {key: a, value: two}
  - events: watch
    gives: {events: [{kv: {value: two}}]}
  ends: {a: two}

- name: a client that $who is told so in its time
  cases:
  - {who: speaks no TLS, tls: none}
  - {who: shows no certificate, tls: trusts}
  - {who: shows one that nobody issued, tls: shows_another}
  - {who: trusts somebody else, tls: trusts_another}
  steps:
  - open: {tls: $tls, call_timeout_ms: 1000}
  - put: {key: a, value: one}
    gives: {error: {code: Unavailable, outcome: NotApplied}}
  ends: {}

- name: a request without permission is denied, and can be told from other failed preconditions
  steps:
  - open: {tls: guest}
  - put: {key: a, value: one}
    gives: {error: {code: FailedPrecondition, outcome: NotApplied, permission_denied: true}}
  - get: {key: a}
    gives: {error: {code: FailedPrecondition, outcome: NotApplied, permission_denied: true}}
  - watch: {}
    gives: {error: {code: FailedPrecondition, outcome: NotApplied, permission_denied: true}}
  - lock: {name: a}
    gives: {error: {code: FailedPrecondition, outcome: NotApplied, permission_denied: true}}
  ends: {}

- name: a client takes its certificates and its key as PEM text
  steps:
  - open: {tls: shows, secrets: true}
  - put: {key: a, value: one}
  ends: {a: one}

- name: a client reads its password from a file
  cluster: users
  steps:
  - open: {secrets: true}
  - put: {key: a, value: one}
  ends: {a: one}

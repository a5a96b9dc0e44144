# Leases, locks and elections.
schema: 1
scenarios:
- name: a lease takes its keys along when it is revoked
  steps:
  - lease_grant: {ttl_ms: 60000}
    as: lease
    gives: {ttl_ms: 60000}
  - put: {key: a, value: one, lease: $lease.lease}
    gives: {lease: $lease.lease}
  - put: {key: b, value: two}
  - lease_time_to_live: {lease: $lease.lease}
    gives: {lease: $lease.lease, ttl_ms: 60000, key_count: 1, keys: [a]}
  - lease_renew: {lease: $lease.lease}
    gives: {ttl_ms: 60000}
  - lease_revoke: {lease: $lease.lease}
    gives: {deleted: 1}
  - lease_renew: {lease: $lease.lease}
    gives: {error: {code: LeaseNotFound, outcome: NotApplied}}
  ends: {b: two}

- name: a lease that nobody renews ends with its keys
  steps:
  - watch: {no_puts: true}
    as: watch
  - lease_grant: {ttl_ms: 6000}
    as: lease
  - put: {key: a, value: one, lease: $lease.lease}
  - events: watch
    gives: {events: [{kind: delete, kv: {key: a}}]}
  - put: {key: a, value: two, lease: $lease.lease}
    gives: {error: {code: LeaseNotFound, outcome: NotApplied}}
  ends: {}

- name: a program that is busy for longer than its lease lasts keeps it
  steps:
  - keep_lease: {ttl_ms: 5000}
    as: lease
  - put: {key: a, value: one, lease: $lease.lease}
  - idle: 5500
  - put: {key: b, value: two, lease: $lease.lease}
  ends: {a: {value: one, version: 1}, b: two}

- name: a lease that is given up ends with its keys, and whoever waits learns it
  steps:
  - keep_lease: {ttl_ms: 60000}
    as: lease
  - put: {key: a, value: one, lease: $lease.lease}
  - lost: {handle: $lease.handle}
    begin: lost
  - release: {handle: $lease.handle}
  - await: lost
  ends: {}

- name: a lock is held by one, and the next holder has a greater token
  steps:
  - open: {}
  - open: {client: other}
  - lock: {name: l, ttl_ms: 600000}
    as: first
  - lock: {name: l, now: true}
    client: other
    gives: {error: {code: Locked, outcome: NotApplied}}
  - lock: {name: l, ttl_ms: 600000}
    client: other
    begin: waits
  - release: {handle: $first.handle}
  - await: waits
    as: second
    gives: {epoch: $first.epoch, revision: {over: $first.revision}}
  - release: {handle: $second.handle}
    client: other

- name: a key that is attached to a lock goes with it
  steps:
  - lock: {name: l, ttl_ms: 600000}
    as: lock
  - put: {key: a, value: one, lease: $lock.lease}
  - release: {handle: $lock.handle}
  - get: {key: a}
    gives: {kv: null}

- name: an election has one leader, whom others see
  steps:
  - leader: {name: e}
    gives: {present: false}
  - campaign: {name: e, value: me, ttl_ms: 600000}
    as: leadership
  - leader: {name: e}
    gives: {present: true, value: me, epoch: $leadership.epoch, revision: $leadership.revision}
  - proclaim: {handle: $leadership.handle, value: still me}
  - leader: {name: e}
    gives: {value: still me, revision: $leadership.revision}
  - release: {handle: $leadership.handle}
  - leader: {name: e}
    gives: {present: false}

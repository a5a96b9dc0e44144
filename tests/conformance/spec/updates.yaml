# Read-modify-write with a function, and writes with a condition.
schema: 1
scenarios:
- name: an update creates, changes, keeps and deletes its key
  steps:
  - update_key: {key: a, work: keep}
    gives: {changed: false, kv: null, calls: 1}
  - update_key: {key: a, work: delete}
    gives: {changed: false, kv: null, calls: 1}
  - update_key: {key: a, work: append, value: one}
    as: created
    gives: {changed: true, kv: {key: a, value: one, version: 1, lease: 0}, calls: 1}
  - update_key: {key: a, work: append, value: two}
    as: changed
    gives: {changed: true, kv: {value: onetwo, version: 2, create_revision: $created.revision}}
  - {get: {key: a}, gives: {kv: $changed.kv}}
  - update_key: {key: a, work: keep}
    gives: {changed: false, kv: $changed.kv}
  - update_key: {key: a, work: delete}
    gives: {changed: true, kv: null, revision: {over: $changed.revision}}
  ends: {}

- name: an update runs its function again with the value of another writer
  steps:
  - update_key: {key: a, work: append, value: one, interfere: 2}
    gives: {changed: true, kv: {value: xone, version: 3}, calls: 3}
  - update_key: {key: a, work: delete, interfere: 1}
    gives: {changed: true, kv: null, calls: 2}
  ends: {}

- name: the exception of an update's function passes through, and the next update proceeds
  steps:
  - put: {key: a, value: one}
  - update_key: {key: a, work: fail}
    gives: {changed: false, calls: 1}
  - update_key: {key: a, work: append, value: two}
  ends: {a: {value: onetwo, version: 2}}

- name: an update keeps a granted lease
  steps:
  - {lease_grant: {ttl_ms: 600000}, as: lease}
  - put: {key: a, value: one, lease: $lease.lease}
  - update_key: {key: a, work: append, value: two, ttl_ms: 900000}
    gives: {kv: {value: onetwo, lease: $lease.lease}, calls: 1}
  - lease_revoke: {lease: $lease.lease}
  ends: {}

- name: an update gives a new key its TTL, and then keeps that TTL
  steps:
  - update_key: {key: a, work: append, value: one, ttl_ms: 600000}
    as: created
  - lease_time_to_live: {lease: $created.kv.lease}
    gives: {ttl_ms: 600000, keys: [a]}
  - update_key: {key: a, work: append, value: two}
    as: changed
    gives: {kv: {value: onetwo, version: 2}, calls: 1}
  - lease_time_to_live: {lease: $changed.kv.lease}
    gives: {ttl_ms: {over: 300000}, keys: [a]}
  - delete: {key: a}

- name: an update whose response is lost is applied once
  steps:
  - fault: {at: after-commit/Txn, does: "refuse Unavailable Unknown"}
  - update_key: {key: a, work: append, value: one}
    gives: {changed: true, calls: 1}
  ends: {a: {value: one, version: 1}}

- name: an update with an unknown outcome fails, and is not run again
  steps:
  - fault: {at: after-commit/Txn, does: "refuse AlreadyAcknowledged Unknown"}
  - update_key: {key: a, work: append, value: one}
    gives: {error: {code: AlreadyAcknowledged, outcome: Unknown, retryable: false}}
  - update_key: {key: a, work: keep}
  ends: {a: {value: one, version: 1}}

- name: concurrent updates of one client all succeed at their first attempt
  steps:
  - update_key: {key: a, work: append, value: x}
    begin: $it
    for: &all [u1, u2, u3, u4, u5, u6, u7, u8, u9, u10, u11, u12, u13, u14, u15, u16, u17, u18, u19, u20]
  - {await: $it, for: *all, gives: {changed: true, calls: 1}}
  ends: {a: {value: {fill: x, bytes: 20}, version: 20}}

- name: a put and a deletion depend on a revision
  steps:
  - {put: {key: a, value: one}, as: first}
  - put_if: {key: a, value: two, if_revision: $first.revision}
    as: second
    gives: {succeeded: true, current: null}
  - put_if: {key: a, value: three, if_revision: $first.revision}
    gives: &mismatch {succeeded: false, current: {key: a, value: two, mod_revision: $second.revision}}
  - {put_if: {key: a, value: three, if_revision: 0}, gives: *mismatch}
  - {delete_if: {key: a, if_revision: $first.revision}, gives: *mismatch}
  - {delete_if: {key: a, if_revision: 0}, gives: *mismatch}
  - {delete_if: {key: a, if_revision: $second.revision}, gives: {succeeded: true, current: null}}
  - {delete_if: {key: a, if_revision: $second.revision}, gives: {succeeded: false, current: null}}
  - {put_if: {key: b, value: one, if_revision: 0}, gives: {succeeded: true}}
  ends: {b: one}

- name: a put depends on absence, with a TTL or a lease
  steps:
  - {put_if: {key: a, value: one, if_absent: true, ttl_ms: 600000}, gives: {succeeded: true}}
  - put_if: {key: a, value: two, if_absent: true}
    as: taken
    gives: {succeeded: false, current: {value: one}}
  - lease_time_to_live: {lease: $taken.current.lease}
    gives: {ttl_ms: 600000, keys: [a]}
  - {lease_grant: {ttl_ms: 600000}, as: lease}
  - put_if: {key: b, value: one, if_absent: true, lease: $lease.lease, ttl_ms: 600000}
    gives: {error: {code: InvalidArgument, outcome: NotApplied}}
  - put_if: {key: b, value: one, if_absent: true, lease: $lease.lease}
  - delete: {key: a}
  ends: {b: {value: one, lease: $lease.lease}}

- name: a compare-and-swap gives its key a TTL
  steps:
  - {compare_and_swap: {key: a, expected: null, value: "", ttl_ms: 600000}, gives: {succeeded: true}}
  - {compare_and_swap: {key: a, expected: null, value: one, ttl_ms: 600000}, gives: {succeeded: false}}
  - {compare_and_swap: {key: a, expected: "", value: one, ttl_ms: 900000}, gives: {succeeded: true}}
  - compare_and_swap: {key: a, expected: other, value: two, ttl_ms: 600000}
    as: late
    gives: {succeeded: false, current: {value: one, version: 2}}
  - lease_time_to_live: {lease: $late.current.lease}
    gives: {ttl_ms: 900000, keys: [a]}
  - delete: {key: a}

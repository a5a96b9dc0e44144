# Every way in which a lock, a permit, a leadership and a kept lease can end, through a handle and through a block.
schema: 1
scenarios:
- name: a $form that ends normally is released, also after its client was closed
  cases: &forms
  - {form: handle, block: false}
  - {form: block, block: true}
  steps:
  - &lock {lock: {name: l, ttl_ms: 600000, block: $block}, as: lock}
  - &permit {lock: {name: s, permits: 2, ttl_ms: 600000, block: $block}, as: permit}
  - &leadership {campaign: {name: e, value: me, ttl_ms: 600000, block: $block}, as: leadership}
  - &lease {keep_lease: {ttl_ms: 600000, block: $block}, as: lease}
  - state: {handle: $it}
    for: &all [$lock.handle, $permit.handle, $leadership.handle, $lease.handle]
    gives: {state: held, held: true}
  - {release: {handle: $it}, for: *all}
  - {state: {handle: $it}, for: *all, gives: {state: released, held: false}}
  - {lost: {handle: $it}, for: *all}
  - close: 0
  - {state: {handle: $it}, for: *all, gives: {state: released, held: false}}
  ends: {}

- name: deleting the holder's key loses a $form
  cases: *forms
  steps:
  - *lock
  - *permit
  - *leadership
  - delete_range: {}
  - lost: {handle: $it}
    for: &claims [$lock.handle, $permit.handle, $leadership.handle]
  - {state: {handle: $it}, for: *claims, gives: {state: key_deleted, held: false}}
  - release: {handle: $it}
    for: *claims
    gives: &loss {error: {code: LeaseNotFound}}
  - {state: {handle: $it}, for: *claims, gives: {state: key_deleted, held: false}}

- name: a $form that never asked learns of its loss when it ends
  cases: *forms
  steps:
  - *lock
  - *permit
  - *leadership
  - *lease
  - lease_revoke: {lease: $lease.lease}
  - delete_range: {}
  - {release: {handle: $it}, for: *all, gives: *loss}
  - {state: {handle: $lease.handle}, gives: {state: revoked, held: false}}

- name: revoking the lease loses a $form
  cases: *forms
  steps:
  - *lock
  - *permit
  - *leadership
  # A kept lease has no key to watch, and learns of a loss with its next renewal.
  - &short_lease {keep_lease: {ttl_ms: 15000, block: $block}, as: lease}
  - {lease_revoke: {lease: $it}, for: [$lock.lease, $permit.lease, $leadership.lease, $lease.lease]}
  - {lost: {handle: $it}, for: *all}
  # On a busy machine, the client does not wait to learn why the key went.
  - {state: {handle: $it}, for: *claims, gives: {state: {one_of: [revoked, key_deleted]}, held: false}}
  - {state: {handle: $lease.handle}, gives: {state: revoked, held: false}}
  - {release: {handle: $it}, for: *all, gives: *loss}

- name: closing the client loses a $form and frees its name, but leaves the keys of a kept lease
  # closing.yaml has the blocks.
  cases: [{form: handle, block: false}]
  steps:
  - *lock
  - *permit
  - *leadership
  - *lease
  - put: {key: a, value: one, lease: $lease.lease}
  - {lost: {handle: $lock.handle}, begin: lost}
  - close: 30000
  - {state: {handle: $it}, for: *all, gives: {state: client_closed, held: false}}
  - await: lost
  - {lost: {handle: $it}, for: *all}
  - {release: {handle: $it}, for: *all, gives: *loss}
  ends: {a: one}

- name: closing the client at once frees its lock although a read is in flight
  steps:
  - {lock: {name: l, ttl_ms: 600000}, as: lock}
  - fault: {at: received/Get, does: silence}
  - {get: {key: a, consistency: lease}, begin: get}
  - arrived: {Get: "1+"}
  - close: 0
  - {await: get, gives: {error: {code: Closed}}}
  - open: {client: other}
  - {lock: {name: l}, client: other}
  - {release: {handle: $lock.handle}, gives: *loss}

- name: a $form that reaches no node expires
  cluster: narrow
  cases: *forms
  steps:
  - {lock: {name: l, ttl_ms: 5000, block: $block}, as: lock}
  - {lock: {name: s, permits: 2, ttl_ms: 5000, block: $block}, as: permit}
  - {campaign: {name: e, value: me, ttl_ms: 5000, block: $block}, as: leadership}
  - {keep_lease: {ttl_ms: 5000, block: $block}, as: lease}
  - unreachable: [1]
  - {lost: {handle: $it}, for: *all}
  - unreachable: []
  - {state: {handle: $it}, for: *all, gives: {state: expired, held: false}}
  - {release: {handle: $it}, for: *all, gives: *loss}

- name: revoking the permission loses a $form
  cluster: users
  cases: *forms
  steps:
  - *lock
  - *permit
  - *leadership
  - *short_lease
  # Any user may renew a lease without keys.
  - put: {key: a, value: one, lease: $lease.lease}
  - deny: {}
  - {lost: {handle: $it}, for: *all}
  - {state: {handle: $it}, for: *all, gives: {state: permission_lost, held: false}}
  - {release: {handle: $it}, for: *all, gives: *loss}

- name: restoring the cluster loses a $form
  cluster: users
  cases: *forms
  steps:
  - *lock
  - *permit
  - *leadership
  - *lease
  - back_up: {}
  - restore: {}
  - {lost: {handle: $it}, for: *all}
  - {state: {handle: $it}, for: *all, gives: {state: cluster_restored, held: false}}
  - {release: {handle: $it}, for: *all, gives: *loss}

- name: a release that is repeated has the same result
  steps:
  - {lock: {name: l, ttl_ms: 600000}, as: lock}
  - {keep_lease: {ttl_ms: 600000}, as: lease}
  - {campaign: {name: e, value: me, ttl_ms: 600000}, as: leadership}
  - {release: {handle: $it}, for: [$lock.handle, $lock.handle, $lease.handle, $lease.handle]}
  - delete_range: {}
  - {proclaim: {handle: $leadership.handle, value: still me}, gives: *loss}
  - {state: {handle: $leadership.handle}, gives: {state: key_deleted, held: false}}
  - {release: {handle: $it}, for: [$leadership.handle, $leadership.handle], gives: *loss}
  - close: 0
  - {release: {handle: $it}, for: [$lock.handle, $lease.handle]}
  - {release: {handle: $leadership.handle}, gives: *loss}
  ends: {}

- name: fencing tokens are printed and compared as one integer, and parsed with an epoch too
  steps:
  - {token: {text: "9", other: "10"}, gives: {valid: true, text: "9", order: -1}}
  - {token: {text: "10.1", other: "9.1099511627776"}, gives: {valid: true, text: "1", order: -1}}
  - {token: {text: "3.1099511627776", other: "1099511627776"}, gives: {text: "1099511627776", order: 0}}
  - {token: {text: "1099511627776", other: "3.9"}, gives: {text: "1099511627776", order: 1}}
  - token: {text: $it, other: "1"}
    for: ["", "+1", "-1", "1\n", "99999999999999999999", "1.", ".1", "1.2.3", "-1.2", "1.+2", " 1.2", "1.2\n", "1_0.2",
          "1.99999999999999999999", "a.b"]
    gives: {valid: false}

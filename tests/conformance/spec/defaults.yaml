# The obvious call is the safe one: what happens with the call that a guide teaches first, and with default arguments.
schema: 1
scenarios:
# A call destroys only what it names.
- name: a deletion with an empty $what deletes nothing, alone or in a transaction
  bare: true
  cases:
  - {what: prefix, keys: {prefix: ""}}
  - {what: end, keys: {start: defaults/, end: ""}}
  - {what: start, keys: {start: "", end: defaults0}}
  - {what: start and end, keys: {start: "", end: ""}}
  steps:
  - put: {key: defaults/kept, value: one}
  - delete_range: $keys
    gives: &invalid {error: {code: InvalidArgument, outcome: NotApplied}}
  - {txn: {then: [{delete_range: $keys}]}, gives: *invalid}
  - {txn: {otherwise: [{txn: {then: [{delete_range: $keys}]}}]}, gives: *invalid}
  - {txn: {then: [{delete_range: $keys}], otherwise: [{delete_range: {all: true}}]}, gives: *invalid}
  - {delete_range: {prefix: defaults/}, gives: {deleted: 1}}

- name: deleting everything has a spelling of its own, also in a transaction
  bare: true
  steps:
  - &first {put: {key: "\0", value: one}}
  - &last {put: {key: "\xff\xff", value: one}}
  - delete_range: {all: true}
  - {range: {consistency: linearizable}, gives: {kvs: []}}
  - *first
  - *last
  - {txn: {then: [{delete_range: {all: true}}]}, gives: {results: [{delete: {deleted: 2}}]}}
  ends: {}

- name: the name of a lock or an election is never empty
  bare: true
  steps:
  - {lock: {name: ""}, gives: *invalid}
  - {lock: {name: "", now: true}, gives: *invalid}
  - {lock: {name: "", permits: 2}, gives: *invalid}
  - {campaign: {name: "", value: me}, gives: *invalid}
  - {leader: {name: ""}, gives: *invalid}

- name: closing a namespace leaves its client open, with its lock
  steps:
  - {lock: {name: l, ttl_ms: 600000}, as: lock}
  - close_namespace: tenant/
  - {state: {handle: $lock.handle}, gives: {state: held, held: true}}
  - put: {key: a, value: one}
  - &release {release: {handle: $lock.handle}}
  ends: {a: one}

# A read is complete, or fails.
- name: a transaction that reads a range and then deletes from it is rejected
  steps:
  - write: {a: one, b: two}
  - txn: {then: [{range: {}}, {delete_range: {start: a, end: b}}]}
    gives: {error: {code: InvalidArgument, outcome: NotApplied, message: {contains: [previous]}}}
  - txn: {then: [{range: {start: b}}, {delete_range: {start: a, end: b, return_previous: true}}]}
    gives: {results: [{range: {kvs: [{key: b}]}}, {delete: {previous: [{key: a}]}}]}
  ends: {b: two}

- name: a range of more than one page is complete, and fails in a transaction
  steps:
  - {put: {key: $it, value: {fill: v, bytes: 400000}}, for: [a, b, c, d]}
  - {range: {consistency: linearizable}, gives: {kvs: [{key: a}, {key: b}, {key: c}, {key: d}]}}
  - {range: {consistency: linearizable, descending: true, limit: 3}, gives: {kvs: [{key: d}, {key: c}, {key: b}]}}
  - {txn: {then: [{range: {}}]}, gives: &cut {error: {code: InvalidArgument, outcome: Applied}}}
  - {txn: {then: [{range: {limit: 4}}]}, gives: *cut}
  - {txn: {then: [{range: {limit: 1}}]}, gives: {results: [{range: {kvs: [{key: a}]}}]}}
  - delete_range: {}

- name: a cursor leads through the pages of a range, all at one revision
  steps:
  - write: {a: one, b: one, c: one}
  - {range_page: {limit: 2}, as: first, gives: {kvs: [{key: a}, {key: b}]}}
  - write: {c: two, d: two}
  - {range_page: {limit: 2, cursor: $first.cursor}, gives: {kvs: [{key: c, value: one}], cursor: ""}}
  - {range_page: {start: x, cursor: $first.cursor}, gives: *invalid}
  - {range_page: {cursor: no cursor}, gives: *invalid}

- name: a cache fails for a key outside its range, and after its client was closed
  steps:
  - write: {b: one, x: one}
  - {cache: {start: a, end: d}, as: cache}
  - &cached {cached: {handle: $cache.handle, key: b}, gives: {kvs: [{value: one}]}}
  - {cached: {handle: $cache.handle, key: c}, gives: {kvs: []}}
  - {cached: {handle: $cache.handle, key: x}, gives: {error: {code: InvalidArgument}}}
  - close: 30000
  - {cached: {handle: $cache.handle, key: b}, gives: {error: {code: Closed}}}
  - {cached: {handle: $cache.handle}, gives: {error: {code: Closed}}}

- name: a cache fails while its permission is revoked, and its changes resume afterwards
  cluster: users
  steps:
  - {cache: {}, as: cache}
  - {watch_cache: {handle: $cache.handle}, as: changes}
  - write: {b: one}
  - converges: {b: one}
  - deny: {}
  - {cached: {handle: $cache.handle, key: b}, eventually: true, gives: &denied {error: {permission_denied: true}}}
  - {cached: {handle: $cache.handle}, gives: *denied}
  - write: {b: two, c: one}
  - permit: {}
  - {cached: {handle: $cache.handle, key: b}, eventually: true, gives: {kvs: [{value: two}]}}
  - converges: {b: two, c: one}

- name: a cache serves its last values through an outage
  cluster: narrow
  steps:
  - write: {b: one}
  - {cache: {}, as: cache}
  - unreachable: [1]
  - {get: {key: b}, timeout_ms: 300, gives: {error: {}}}
  - *cached

# A failure never looks like a success. See also once.yaml, and closing.yaml and lead.yaml for work that a close cuts short.
- name: the block of a lock that is taken does not run
  steps:
  - open: {}
  - open: {client: other}
  - {lock: {name: l, ttl_ms: 600000}, client: other}
  - {lock: {name: l, now: true, block: true}, gives: {error: {code: Locked, outcome: NotApplied}}}

# A loss stops the work, and fails the block.
- name: a loss stops the work in a block, and fails the block
  steps:
  - &block {lock: {name: l, ttl_ms: 600000, block: true}, as: lock}
  - {stopped: {handle: $lock.handle}, begin: stopped}
  - delete_range: {}
  - await: stopped
  - {release: {handle: $lock.handle}, gives: {error: {code: LeaseNotFound}}}

# A block belongs to its caller, not to a thread.
- name: two blocks of one client take turns
  steps:
  - *block
  - {watch: {from_revision: $lock.revision+1, no_deletes: true}, as: queue}
  - {lock: {name: l, ttl_ms: 600000, block: true}, begin: second}
  - {events: queue, gives: {count: 1}}
  - *release
  - {await: second, as: second, gives: {revision: {over: $lock.revision}}}
  - {state: {handle: $lock.handle}, gives: {state: released}}
  - {state: {handle: $second.handle}, gives: {state: held}}
  - release: {handle: $second.handle}
  ends: {}

# What should go on, goes on.
- name: a lock and a campaign wait for a cluster that starts later
  cluster: narrow
  steps:
  - open: {client: other}
  - unreachable: [1]
  - open: {call_timeout_ms: 1000}
  - {lock: {name: l, ttl_ms: 600000}, begin: lock}
  - {campaign: {name: e, value: me, ttl_ms: 600000}, begin: campaign}
  - pass: 2500
  - unreachable: []
  - {await: $it, for: [lock, campaign]}

- name: connect fails if no member responds
  steps:
  - open: {connect: true, nodes: [0], call_timeout_ms: 500}
    gives: {error: {code: {one_of: [Unavailable, DeadlineExceeded]}}}

- name: connect returns a client that works
  steps:
  - open: {connect: true}
  - put: {key: a, value: one}
  ends: {a: one}

# Closing is graceful.
- name: the plain close lets a slow write finish, and frees a lock
  steps:
  - lock: {name: l, ttl_ms: 600000}
  - fault: {at: before-propose/Put, does: "delay 300"}
  - {put: {key: a, value: one}, begin: put}
  - arrived: {Put: "1+"}
  - close: null
  - await: put
  - stored: {a: one}

# An option is applied or rejected. A driver cannot pass an unknown option, so each language tests that itself.
- name: options that contradict each other are rejected
  steps:
  - {lease_grant: {ttl_ms: 60000}, as: lease}
  - {put: {key: a, value: one, ttl_ms: 60000, lease: $lease.lease}, gives: *invalid}
  - {increment: {key: a, delta: 1, min: 2, max: 1}, gives: *invalid}
  ends: {}

# One name has one meaning. lead.yaml has the loop.
- name: the block of one term ends with its loss, and does not campaign again
  steps:
  - {campaign: {name: e, value: me, ttl_ms: 600000, block: true}, as: term}
  - delete_range: {}
  - {release: {handle: $term.handle}, gives: {error: {code: LeaseNotFound}}}
  - {leader: {name: e}, gives: {present: false}}
  ends: {}

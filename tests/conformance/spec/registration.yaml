# Service discovery. A value changes with each fault, so that a cache that has merely stopped does not pass.
schema: 1
scenarios:
- name: a restarted instance takes over its key without a deletion
  steps:
  - {watch: {}, as: watch}
  - open: {client: old}
  - {register: {key: a, value: old, ttl_ms: 600000}, client: old, as: old}
  - {register: {key: a, value: new, ttl_ms: 600000}, as: new}
  - {registration_state: {handle: $old.handle, until: superseded}, client: old, gives: {state: superseded, code: 10}}
  - {wait_registered: {handle: $old.handle}, client: old, gives: {error: {code: FailedPrecondition}}}
  - {release: {handle: $old.handle}, client: old}
  - {close: 30000, client: old}
  - update: {handle: $new.handle, value: updated}
  - wait_registered: {handle: $new.handle}
  - {get: {key: a, consistency: linearizable}, gives: {kv: {value: updated, version: 3}}}
  - {registration_state: {handle: $new.handle}, gives: {state: registered, code: 0}}
  - {release: {handle: $it}, for: [$new.handle, $new.handle]}
  - {get: {key: a, consistency: linearizable}, gives: {kv: null}}
  - {events: watch, gives: {events: [{kv: {value: old}}, {kv: {value: new}}, {kv: {value: updated}}, {kind: delete}]}}
  - {registration_state: {handle: $new.handle}, gives: {state: closed, code: 0}}
  - {update: {handle: $new.handle, value: late}, gives: {error: {code: Closed}}}

- name: a deleted key comes back until the client is closed
  steps:
  - {register: {key: a, value: one, ttl_ms: 1}, gives: {error: {code: InvalidArgument}}}
  - {register: {key: a, value: one, ttl_ms: 600000}, as: a}
  - delete: {key: a}
  - stored: {a: one}
  - close: 30000
  - {registration_state: {handle: $a.handle, until: closed}, gives: {state: closed, code: 0}}
  - release: {handle: $a.handle}
  ends: {}

- name: a cache has the live instances after a failover
  steps:
  - &cache {cache: {}, as: cache}
  - &changes {watch_cache: {handle: $cache.handle}, as: changes}
  - &a {register: {key: a, value: one, ttl_ms: 3000}, as: a}
  - &b {register: {key: b, value: one, ttl_ms: 3000}, as: b}
  - converges: {a: one, b: one}
  # An instance that has crashed.
  - &crashed {put: {key: crashed, value: one, ttl_ms: 1000}}
  - kill_leader: {}
  - &update {update: {handle: $a.handle, value: two}}
  - converges: {a: two, b: one}

- name: a cache has the live instances after a partition longer than the TTL
  cluster: narrow
  steps:
  - *cache
  - *changes
  - *a
  - *b
  - converges: {a: one, b: one}
  - *crashed
  - unreachable: [1]
  - stored: {}
  - {registration_state: {handle: $a.handle, until: pending}, gives: {state: pending, code: 0}}
  - *update
  - write: {c: one}
  - unreachable: []
  - wait_registered: {handle: $a.handle}
  - converges: {a: two, b: one, c: one}

- name: a lazy cache opens while no node is reachable, and has no answer until it has loaded
  cluster: narrow
  steps:
  - write: {a: one}
  - unreachable: [1]
  - {cache: {lazy: true}, as: cache}
  - {cached: {handle: $cache.handle}, gives: {error: {code: Unavailable}}}
  - unreachable: []
  - {cached: {handle: $cache.handle, wait: true}, gives: {loaded: true, kvs: [{value: one}]}}

- name: a cache has the live instances after a restore
  cluster: users
  steps:
  - open: {follow_restore: true}
  - {cache: {end: l}, as: cache}
  - *changes
  - *a
  - {register: {key: ended, value: one, ttl_ms: 3000}, as: ended}
  - put: {key: backup, value: one}
  - {lock: {name: l, ttl_ms: 600000}, as: lock}
  - {watch: {start: w}, as: watch}
  - back_up: {}
  - release: {handle: $ended.handle}
  - delete: {key: backup}
  - put: {key: forgotten, value: one}
  - *update
  - *b
  - converges: {a: two, b: one, forgotten: one}
  - restore: {}
  - converges: {a: two, b: one, backup: one}
  - {state: {handle: $lock.handle}, gives: {state: cluster_restored}}
  - {next: {handle: $watch.handle}, gives: {error: {code: {one_of: [WrongCluster, Compacted]}}}}
  - put: {key: new, value: one}

- name: a missing permission is reported
  cluster: users
  steps:
  - *a
  - deny: {}
  - {registration_state: {handle: $a.handle, until: failed}, gives: {state: failed, code: 10}}
  - {wait_registered: {handle: $a.handle}, gives: &denied {error: {permission_denied: true}}}
  - {register: {key: b, value: one}, gives: *denied}

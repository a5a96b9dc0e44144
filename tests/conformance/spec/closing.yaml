# Closing a client: deregister, tell blocks to stop, wait for them, release.
schema: 1
scenarios:
- name: closing deregisters, tells blocks to stop, and frees each name when its block has ended
  steps:
  - open: {}
  - &other {open: {client: other}}
  - &register {register: {key: r, value: up, ttl_ms: 600000}}
  - &lock {lock: {name: l, ttl_ms: 600000, block: true}, as: lock}
  - {lock: {name: s, permits: 2, ttl_ms: 600000, block: true}, as: permit}
  - {campaign: {name: e, value: me, ttl_ms: 600000, block: true}, as: leadership}
  - {watch: {start: r, end: s, no_puts: true}, client: other, as: watch}
  - &close {close: 600000, begin: close}
  - {events: watch, client: other, gives: {events: [{kind: delete}]}}
  - {lost: {handle: $it}, for: &all [$lock.handle, $permit.handle, $leadership.handle]}
  - {state: {handle: $it}, for: *all, gives: {state: client_closed, held: false}}
  - put: {key: checkpoint, value: one}
  - &locked {lock: {name: l, now: true}, client: other, gives: {error: {code: Locked}}}
  - {count: {consistency: linearizable}, client: other, gives: {count: 4}}
  - release: {handle: $it}
    for: [$lock.handle, $permit.handle]
    gives_if_stopped: &cut_short {error: {code: LeaseNotFound}}
  # Either result: Java's block for one term is a `try`, which cancels nothing.
  - {release: {handle: $leadership.handle}, gives_if_stopped: {}}
  - await: close
  ends: {checkpoint: one}

- name: a lock is renewed while closing waits for its block
  steps:
  - open: {}
  - *other
  - {lock: {name: l, ttl_ms: 5000, block: true}, as: lock}
  - *close
  - pass: 6000
  - *locked
  - &end {release: {handle: $lock.handle}, gives_if_stopped: *cut_short}
  - await: close
  ends: {}

- name: a block that outlasts the timeout keeps its lock until it ends
  steps:
  - open: {}
  - *other
  - *lock
  - close: 50
  - *locked
  - warned: [work was running, <prefix>l/]
  - *end
  ends: {}

- name: a block closes its own client without a deadlock, succeeds, and releases its lock when it ends
  steps:
  - open: {}
  - *other
  - *lock
  - lock: {name: idle, ttl_ms: 600000}
  - close_inside: $lock.handle
  - {lock: {name: idle, now: true}, client: other}
  - *locked
  - release: {handle: $lock.handle}
  - not_warned: [work was running]
  - {lock: {name: l, now: true}, client: other}

- name: a block that loses its lock while closing waits for it fails
  steps:
  - open: {}
  - *other
  - *lock
  - *close
  - lost: {handle: $lock.handle}
  - {delete_range: {}, client: other}
  - {release: {handle: $lock.handle}, gives: {error: {code: LeaseNotFound}}}
  - await: close

- name: a run that returns while closing waits for it succeeds only if its work was not cancelled
  steps:
  - open: {}
  - *other
  - {once: {name: j, scheduled_ms: 1600000000000, ttl_ms: 600000, block: true}, as: run}
  - *close
  - lost: {handle: $run.handle}
  - {finish: {handle: $run.handle}, gives_if_stopped: *cut_short}
  - await: close
  - once: {name: j, scheduled_ms: 1600000000000}
    client: other
    gives: {run: {status: succeeded}}
    gives_if_stopped: {run: {status: abandoned}}

- name: work that a close has cancelled fails its block although it returns
  steps:
  - *lock
  - {stopped: {handle: $lock.handle}, begin: stopped}
  - *close
  - await: stopped
  - {release: {handle: $lock.handle}, gives: *cut_short}
  - await: close
  ends: {}

- name: closing at once deregisters although a write is in flight
  steps:
  - *register
  - fault: {at: before-propose/Put, does: silence, times: 100}
  - {put: {key: a, value: one}, begin: put}
  - arrived: {Put: "1+"}
  - close: 0
  - stored: {}
  - {await: put, gives: {error: {code: Closed}}}

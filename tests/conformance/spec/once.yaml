# Scheduled jobs: one winner for each time.
schema: 1
scenarios:
- name: a time is won once, and losers learn the reason and the result of a $form
  cases: &forms
  - {form: handle, block: false}
  - {form: block, block: true}
  steps:
  - &first
    once: {name: j, scheduled_ms: 1600000000123, ttl_ms: 600000, label: first}
    as: first
    gives:
      handle: {over: 0}
      run: {skip_reason: "", scheduled_ms: 1600000000123, attempt: 1, status: running, started_ms: {over: 1700000000000}}
  - once: &same {name: j, scheduled_ms: 1600000000123}
    gives:
      handle: 0
      run: {skip_reason: taken, holder: {contains: [(first)]}, revision: $first.run.revision, status: running, ended_ms: 0}
  - once: &next {name: j, scheduled_ms: 1600000000124, ttl_ms: 600000}
    gives: {handle: 0, run: {skip_reason: running, revision: $first.run.revision}}
  - finish: {handle: $first.handle, block: $block}
  - {state: {handle: $first.handle}, gives: {state: released, held: false}}
  - finish: {handle: $first.handle, failed: true, error: too late}
  - once: *same
    gives:
      run: {skip_reason: taken, revision: $first.run.revision, status: succeeded, error: "", ended_ms: {over: 1700000000000}}
  - once: *next
    as: second
    gives: {run: {skip_reason: "", revision: {over: $first.run.revision}}}
  - finish: {handle: $second.handle, failed: true, error: disk full, block: $block}
  - once: *same
    gives: {run: {skip_reason: superseded, scheduled_ms: 1600000000124, status: failed, error: {contains: [disk full]}}}

- name: an abandoned run is not repeated by default
  steps:
  - *first
  - {release: {handle: $first.handle}, timeout_ms: 30000}
  - {once: *same, gives: {handle: 0, run: {skip_reason: taken, status: abandoned, ended_ms: 0}}}
  - {once: *next, gives: {run: {skip_reason: "", attempt: 1}}}

- name: a waiter takes over a lost run, whose $form can no longer finish it
  cases: *forms
  steps:
  - *first
  - once: &takeover {name: j, scheduled_ms: 1600000000123, ttl_ms: 600000, takeover: true}
    begin: second
  - {once: *takeover, timeout_ms: 300, gives: {error: {code: DeadlineExceeded}}}
  - lease_revoke: {lease: $first.lease}
  - await: second
    as: second
    gives: {run: {skip_reason: "", attempt: 2, revision: {over: $first.run.revision}}}
  - {finish: {handle: $first.handle, block: $block}, gives: {error: {code: LeaseNotFound}}}
  - lost: {handle: $first.handle}
  - {once: *takeover, begin: third}
  - finish: {handle: $second.handle, failed: true, error: ""}
  - {await: third, gives: {handle: 0, run: {skip_reason: taken, attempt: 2, status: failed}}}

- name: an overlapping run keeps its record when the earlier one finishes
  steps:
  - *first
  - once: {name: j, scheduled_ms: 1600000000124, ttl_ms: 600000, overlap: true}
    as: second
  - finish: {handle: $second.handle}
  - {once: {name: j, scheduled_ms: 1600000000125}, gives: {run: {skip_reason: running}}}
  - finish: {handle: $first.handle, failed: true, error: slow}
  - {once: *next, gives: {run: {skip_reason: taken, revision: $second.run.revision, status: succeeded}}}

- name: a time in the far future is rejected, and does not block the job
  steps:
  - once: {name: j, scheduled_ms: 8000000000000}
    gives: {error: {code: FailedPrecondition, outcome: NotApplied}}
  - once: {name: j, scheduled_ms: 0}
    gives: {error: {code: InvalidArgument, outcome: NotApplied}}
  - *first

- name: a winner whose response is lost still wins
  steps:
  - fault: {at: after-commit/Txn, does: "refuse Unavailable Unknown"}
  - *first
  - finish: {handle: $first.handle}

- name: a block succeeds if its run is lost only after its success was recorded
  bare: true
  steps:
  - {once: &recorded {name: recorded, scheduled_ms: 1600000000123, ttl_ms: 600000}, as: run}
  - fault: {at: after-commit/Txn, does: "delay 1000"}
  - {finish: {handle: $run.handle, block: true}, begin: finish}
  - {once: *recorded, eventually: true, gives: {run: {status: succeeded}}}
  - delete_range: {prefix: once/recorded@}
  - await: finish

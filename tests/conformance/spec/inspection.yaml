# What probes and admin services ask: readiness, the claimants of a lock, and the last runs of jobs.
schema: 1
scenarios:
- name: a client is ready only while the cluster has a quorum
  steps:
  - &ready {readiness: {}, timeout_ms: 20000, eventually: true, gives: {ready: true, reason: ""}}
  - kill_leader: {}
  - *ready
  - kill_leader: {}
  - {readiness: {}, gives: {ready: false, reason: {contains: [unavailable]}}}
  - start_all: {}
  - *ready

- name: readiness needs no permission
  cluster: users
  steps:
  - deny: {}
  - {get: {key: a}, gives: {error: {permission_denied: true}}}
  - *ready

- name: a closed client is not ready
  steps:
  - close: 0
  - {readiness: {}, gives: {ready: false, reason: {contains: [closed]}}}

- name: the status of a semaphore tells its holders from its waiters
  steps:
  - {lock_status: {name: s}, gives: {holders: [], waiters: []}}
  - {lock: {name: s, permits: 2, ttl_ms: 600000, label: first}, as: first}
  - {lock: {name: s, permits: 2, ttl_ms: 600000}, as: second}
  - {lock: {name: s, permits: 2, ttl_ms: 600000, label: third}, begin: third}
  - lock_status: {name: s}
    eventually: true
    gives:
      holders:
      - {lease: $first.lease, epoch: $first.epoch, revision: $first.revision, permits: 2, description: {contains: [(first)]}}
      - {revision: $second.revision, key: {contains: [s/]}}
      waiters: [{revision: {over: $second.revision}, description: {contains: [(third)]}}]
  - release: {handle: $first.handle}
  - {await: third, as: third}
  - lock_status: {name: s}
    gives: {holders: [{revision: $second.revision}, {revision: $third.revision}], waiters: []}

- name: jobs are listed by name, with their last runs and their missed times
  steps:
  - {jobs: {name: ""}, gives: {jobs: []}}
  - {once: {name: report, scheduled_ms: 1600000000000, ttl_ms: 600000}, as: abandoned}
  - {release: {handle: $abandoned.handle}, timeout_ms: 30000}
  - {once: {name: report, scheduled_ms: 1600000001000, ttl_ms: 600000}, as: report}
  - finish: {handle: $report.handle}
  - once: {name: backup, scheduled_ms: 1600000000000, ttl_ms: 600000, label: nightly}
  - jobs: {name: ""}
    gives:
      jobs:
      - {name: {contains: [backup]}, run: {status: running, holder: {contains: [(nightly)]}}, last_success_ms: 0, missed: []}
      - name: {contains: [report]}
        run: {status: succeeded, scheduled_ms: 1600000001000, revision: $report.run.revision}
        last_success_ms: {over: 1700000000000}
        missed: [{scheduled_ms: 1600000000000, reason: abandoned}]
  - {jobs: {name: rep}, gives: {jobs: [{name: {contains: [report]}}]}}

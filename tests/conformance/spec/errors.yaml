# An error has the same code and outcome in every language.
schema: 1
scenarios:
- name: what is malformed is refused
  steps:
  - put: {key: a, value: one, ttl_ms: 1}
    gives: {error: {code: InvalidArgument, outcome: NotApplied}}
  - put: {key: a, value: one, ttl_ms: 60000, lease: 1}
    gives: {error: {code: InvalidArgument, outcome: NotApplied}}
  - lease_grant: {ttl_ms: 1}
    gives: {error: {code: InvalidArgument, outcome: NotApplied}}
  - txn: {then: [{put: {key: a, value: one}}, {put: {key: a, value: two}}]}
    gives: {error: {code: InvalidArgument, outcome: NotApplied}}
  ends: {}

- name: a lease that is not there is not found by any call
  steps:
  - put: {key: a, value: one, lease: 4611686018427387904}
    gives: {error: {code: LeaseNotFound, outcome: NotApplied}}
  - lease_renew: {lease: 4611686018427387904}
    gives: {error: {code: LeaseNotFound, outcome: NotApplied}}
  - lease_revoke: {lease: 4611686018427387904}
    gives: {error: {code: LeaseNotFound, outcome: NotApplied}}
  - lease_time_to_live: {lease: 4611686018427387904}
    gives: {error: {code: LeaseNotFound, outcome: NotApplied}}

- name: a lease whose id is taken is refused
  steps:
  - lease_grant: {ttl_ms: 60000}
    as: lease
  - lease_grant: {ttl_ms: 60000, lease: $lease.lease}
    gives: {error: {code: LeaseExists, outcome: NotApplied}}

- name: what the servers say arrives as it is, such as $code
  cases:
  - {code: FailedPrecondition, does: "refuse FailedPrecondition NotApplied"}
  - {code: WrongCluster, does: "refuse WrongCluster NotApplied"}
  - {code: Unsupported, does: "refuse Unsupported NotApplied"}
  - {code: Internal, does: "refuse Internal NotApplied"}
  - {code: LeaseExists, does: "refuse LeaseExists NotApplied"}
  steps:
  - get: {key: a}
  - fault: {at: before-propose/Put, does: $does}
  - put: {key: a, value: one}
    gives: {error: {code: $code, outcome: NotApplied, permission_denied: false}}
  ends: {}

- name: a full quota has a cause, and other errors have none
  cluster: full
  steps:
  - put: {key: a, value: one}
    gives: {error: {code: ResourceExhausted, cause: QuotaExceeded, outcome: NotApplied, retryable: false}}
  - lease_renew: {lease: 4611686018427387904}
    gives: {error: {code: LeaseNotFound, cause: null}}
  ends: {}

- name: an error says whether a retry may succeed
  steps:
  - put: {key: a, value: one, ttl_ms: 1}
    gives: {error: {code: InvalidArgument, retryable: false}}
  - open: {client: lost, nodes: [0], call_timeout_ms: 300}
  - {get: {key: a}, client: lost, gives: {error: {outcome: NotApplied, retryable: true}}}

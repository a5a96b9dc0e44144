# What a client does after an error or a fault, and what it reports: error × sent or not × idempotent or not. A write
# that may have been applied is sent again only under a session, which applies it once; reads are always repeated.
schema: 1
scenarios:
- name: a put that the leader refuses with $refusal before it is applied
  cases:
  - {refusal: "InvalidArgument NotApplied", does: "refuse InvalidArgument NotApplied", gives: {error: {code: InvalidArgument, outcome: NotApplied}}, arrived: "1", ends: {}}
  - {refusal: "FailedPrecondition NotApplied", does: "refuse FailedPrecondition NotApplied", gives: {error: {code: FailedPrecondition, outcome: NotApplied}}, arrived: "1", ends: {}}
  - {refusal: "Unsupported NotApplied", does: "refuse Unsupported NotApplied", gives: {error: {code: Unsupported, outcome: NotApplied}}, arrived: "1", ends: {}}
  - {refusal: "Internal NotApplied", does: "refuse Internal NotApplied", gives: {error: {code: Internal, outcome: NotApplied}}, arrived: "1", ends: {}}
  - {refusal: "LeaseNotFound NotApplied", does: "refuse LeaseNotFound NotApplied", gives: {error: {code: LeaseNotFound, outcome: NotApplied}}, arrived: "1", ends: {}}
  - {refusal: "NotLeader NotApplied", does: "refuse NotLeader NotApplied", gives: {previous: null}, arrived: "2+", ends: {a: {value: one, version: 1}}}
  - {refusal: "Unavailable NotApplied", does: "refuse Unavailable NotApplied", gives: {previous: null}, arrived: "2+", ends: {a: {value: one, version: 1}}}
  - {refusal: "ResourceExhausted NotApplied", does: "refuse ResourceExhausted NotApplied", gives: {previous: null}, arrived: "2", ends: {a: {value: one, version: 1}}}
  - {refusal: "Unavailable Unknown", does: "refuse Unavailable Unknown", gives: {previous: null}, arrived: "2+", ends: {a: {value: one, version: 1}}}
  - {refusal: "LeadershipLost Unknown", does: "refuse LeadershipLost Unknown", gives: {previous: null}, arrived: "2+", ends: {a: {value: one, version: 1}}}
  - {refusal: "SessionExpired NotApplied", does: "refuse SessionExpired NotApplied", gives: {previous: null}, arrived: "2", ends: {a: {value: one, version: 1}}}
  steps:
  - get: {key: a}
  - fault: {at: before-propose/Put, does: $does}
  - put: {key: a, value: one}
    gives: $gives
  - arrived: {Put: $arrived}
  ends: $ends

- name: a put whose answer is lost, since the leader says $refusal after it was applied
  cases:
  - {refusal: "Unavailable Unknown", does: "refuse Unavailable Unknown"}
  - {refusal: "DeadlineExceeded Unknown", does: "refuse DeadlineExceeded Unknown"}
  - {refusal: "LeadershipLost Unknown", does: "refuse LeadershipLost Unknown"}
  steps:
  - fault: {at: after-commit/Put, does: $does}
  - put: {key: a, value: one}
    as: put
  - arrived: {Put: "2+"}
  ends: {a: {value: one, version: 1, mod_revision: $put.revision}}

- name: without a session, a put that may have been applied is in doubt after $refusal
  cases:
  - {refusal: "Unavailable Unknown", at: before-propose/Put, does: "refuse Unavailable Unknown", code: Unavailable, ends: {}}
  - {refusal: "LeadershipLost Unknown", at: after-commit/Put, does: "refuse LeadershipLost Unknown", code: LeadershipLost, ends: {a: {value: one, version: 1}}}
  steps:
  - open: {without_session: true}
  - get: {key: a}
  - fault: {at: $at, does: $does}
  - put: {key: a, value: one}
    gives: {error: {code: $code, outcome: Unknown}}
  - arrived: {Put: "1"}
  ends: $ends

- name: without a session, a put that was certainly not applied is sent again
  steps:
  - open: {without_session: true}
  - fault: {at: before-propose/Put, does: "refuse Unavailable NotApplied"}
  - put: {key: a, value: one}
  - arrived: {Put: "2+"}
  ends: {a: {value: one, version: 1}}

- name: a read that is refused with $refusal
  cases:
  - {refusal: "Unavailable NotApplied", does: "refuse Unavailable NotApplied", gives: {kv: {value: one}}, arrived: "2+"}
  - {refusal: "NotLeader NotApplied", does: "refuse NotLeader NotApplied", gives: {kv: {value: one}}, arrived: "2+"}
  - {refusal: "Behind NotApplied", does: "refuse Behind NotApplied", gives: {kv: {value: one}}, arrived: "2+"}
  - {refusal: "Compacted NotApplied", does: "refuse Compacted NotApplied", gives: {error: {code: Compacted, outcome: NotApplied}}, arrived: "1"}
  - {refusal: "FutureRevision NotApplied", does: "refuse FutureRevision NotApplied", gives: {error: {code: FutureRevision, outcome: NotApplied}}, arrived: "1"}
  - {refusal: "InvalidArgument NotApplied", does: "refuse InvalidArgument NotApplied", gives: {error: {code: InvalidArgument, outcome: NotApplied}}, arrived: "1"}
  steps:
  - put: {key: a, value: one}
  - fault: {at: received/Get, does: $does}
  - get: {key: a, consistency: linearizable}
    gives: $gives
  - arrived: {Get: $arrived}

- name: a put whose connection breaks by a $fault on the way of the $way is applied once
  cases:
  - {way: request, fault: reset}
  - {way: request, fault: truncate}
  - {way: request, fault: goaway}
  - {way: request, fault: refuse stream}
  - {way: answer, fault: reset}
  - {way: answer, fault: truncate}
  - {way: answer, fault: goaway later}
  steps:
  - get: {key: a}
  - proxy_fault: {way: $way, about: a, is: $fault}
  - put: {key: a, value: one}
  ends: {a: {value: one, version: 1}}

- name: a put whose leader dies $when is applied once
  cases:
  - {when: before it is proposed, at: before-propose/Put}
  - {when: after it was applied, at: after-commit/Put}
  steps:
  - get: {key: a}
  - fault: {at: $at, does: die}
  - put: {key: a, value: one}
  - start_all: {}
  ends: {a: {value: one, version: 1}}

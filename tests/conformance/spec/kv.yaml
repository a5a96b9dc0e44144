# Keys and values, compare-and-swap, transactions.
schema: 1
scenarios:
- name: a key that was never written is an answer, not an error
  steps:
  - get: {key: a}
    gives: {kv: null}
  - delete: {key: a}
    gives: {deleted: 0}
  ends: {}

- name: a put is read back, with the revision of its answer
  steps:
  - put: {key: a, value: one}
    as: put
    gives: {previous: null, lease: 0}
  - get: {key: a}
    gives: {kv: {key: a, value: one, version: 1, create_revision: $put.revision, mod_revision: $put.revision, lease: 0}}
  ends: {a: one}

- name: a second put counts the version and returns what was there
  steps:
  - put: {key: a, value: one}
    as: first
  - put: {key: a, value: two, return_previous: true}
    as: second
    gives: {previous: {value: one, version: 1, mod_revision: $first.revision}}
  ends: {a: {value: two, version: 2, create_revision: $first.revision, mod_revision: $second.revision}}

- name: a read at a past revision sees what was there
  steps:
  - put: {key: a, value: one}
    as: first
  - put: {key: a, value: two}
  - delete: {key: a}
    gives: {deleted: 1}
  - get: {key: a, revision: $first.revision}
    gives: {kv: {value: one}}
  - get: {key: a}
    gives: {kv: null}
  ends: {}

- name: a delete returns what was there when asked
  steps:
  - put: {key: a, value: one}
  - delete: {key: a, return_previous: true}
    gives: {deleted: 1, previous: [{key: a, value: one}]}
  ends: {}

- name: many keys are read at one revision, in the order asked for, without those that are missing
  steps:
  - txn: {then: [{put: {key: a, value: one}}, {put: {key: b, value: two}}]}
    as: written
  - get_many: {keys: [b, missing, a]}
    gives: {kvs: [{key: b, mod_revision: $written.revision}, {key: a, mod_revision: $written.revision}]}
  - get_values: {keys: [b, missing, a, b]}
    gives: {values: [two, null, one, two]}

- name: a range has its keys in order, bounded, backwards, and without values
  steps:
  - txn: {then: [{put: {key: a, value: "1"}}, {put: {key: b, value: "2"}}, {put: {key: c, value: "3"}}]}
  - range: {}
    gives: {kvs: [{key: a, value: "1"}, {key: b, value: "2"}, {key: c, value: "3"}]}
  - range: {start: a, end: c}
    gives: {kvs: [{key: a}, {key: b}]}
  - range: {limit: 2}
    gives: {kvs: [{key: a}, {key: b}]}
  - range: {descending: true, limit: 1}
    gives: {kvs: [{key: c}]}
  - range: {start: b, keys_only: true}
    gives: {kvs: [{key: b, value: "", version: 1}, {key: c, value: ""}]}
  - count: {}
    gives: {count: 3}
  - range: {start: x}
    gives: {kvs: []}

- name: an interval is deleted at once
  steps:
  - txn: {then: [{put: {key: a, value: "1"}}, {put: {key: b, value: "2"}}, {put: {key: c, value: "3"}}]}
  - delete_range: {start: a, end: c, return_previous: true}
    gives: {deleted: 2, previous: [{key: a, value: "1"}, {key: b, value: "2"}]}
  ends: {c: "3"}

- name: a compare-and-swap writes if the key holds what is expected
  steps:
  - compare_and_swap: {key: a, expected: null, value: one}
    gives: {succeeded: true, current: null}
  - compare_and_swap: {key: a, expected: null, value: two}
    gives: {succeeded: false, current: {value: one}}
  - compare_and_swap: {key: a, expected: wrong, value: two}
    gives: {succeeded: false, current: {value: one}}
  - compare_and_swap: {key: a, expected: one, value: two}
    gives: {succeeded: true}
  ends: {a: {value: two, version: 2}}

- name: to be missing and to hold nothing are two things
  steps:
  - compare_and_swap: {key: a, expected: "", value: one}
    gives: {succeeded: false, current: null}
  - put: {key: a, value: ""}
  - compare_and_swap: {key: a, expected: null, value: one}
    gives: {succeeded: false, current: {value: ""}}
  - compare_and_swap: {key: a, expected: "", value: one}
    gives: {succeeded: true}
  ends: {a: one}

- name: a transaction whose conditions hold does all of one branch at one revision
  steps:
  - put: {key: a, value: one}
    as: put
  - txn:
      compare:
      - {key: a, relation: equal, value: one}
      - {key: a, relation: equal, version: 1}
      - {key: a, relation: equal, create_revision: $put.revision}
      - {key: a, relation: less, mod_revision: $put.revision+1}
      - {key: a, relation: equal, lease: 0}
      - {key: b, relation: equal, version: 0}
      then: [{put: {key: b, value: two}}, {get: {key: b}}, {delete: {key: a}}]
      otherwise: [{put: {key: c, value: wrong}}]
    as: txn
    gives:
      succeeded: true
      results: [{put: {previous: null}}, {get: {kv: {value: two}}}, {delete: {deleted: 1}}]
  ends: {b: {value: two, mod_revision: $txn.revision}}

- name: one condition $condition that fails leads to the other branch
  cases:
  - {condition: on the value, compare: {key: a, relation: not_equal, value: one}}
  - {condition: on the order of values, compare: {key: a, relation: greater, value: two}}
  - {condition: on the version, compare: {key: a, relation: equal, version: 2}}
  - {condition: on the version of nothing, compare: {key: b, relation: greater, version: 0}}
  - {condition: on a value that is not there, compare: {key: b, relation: equal, value: ""}}
  steps:
  - put: {key: a, value: one}
  - txn:
      compare: [{key: a, relation: equal, value: one}, $compare]
      then: [{put: {key: a, value: wrong}}]
      otherwise: [{delete_range: {start: a, end: b, return_previous: true}}, {range: {}}]
    gives:
      succeeded: false
      results: [{delete: {deleted: 1, previous: [{key: a, value: one}]}}, {range: {kvs: []}}]
  ends: {}

- name: a transaction within a transaction answers with its own results
  steps:
  - txn:
      then:
      - put: {key: a, value: one}
      - txn:
          compare: [{key: a, relation: equal, value: one}]
          then: [{put: {key: b, value: two}}]
    gives: {succeeded: true, results: [{put: {}}, {txn: {succeeded: true, results: [{put: {previous: null}}]}}]}
  ends: {a: one, b: two}

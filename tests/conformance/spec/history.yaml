# The history of keys: what compaction has left, and what a rule keeps.
schema: 1
scenarios:
- name: a history has the puts and deletions of one key, newest first
  steps:
  - {put: {key: a, value: one}, as: one}
  - {put: {key: a, value: "\xff\x00"}, as: two}
  - put: {key: ab, value: other}
  - {delete: {key: a}, as: deleted}
  - history: {key: a}
    gives:
      changes:
      - {key: a, revision: $deleted.revision, kv: null, previous: {key: a, value: "\xff\x00"}, expired: false}
      - key: a
        revision: $two.revision
        kv: {key: a, value: "\xff\x00", create_revision: $one.revision, mod_revision: $two.revision, version: 2, lease: 0}
        previous: {value: one, mod_revision: $one.revision}
      - {revision: $one.revision, kv: {value: one}, previous: null, time_ms: 0, author: ""}
      begin: {time_ms: 0}

- name: the history of a prefix has its deleted keys, and takes bounds and a limit
  steps:
  - {put: {key: p/a, value: ""}, as: first}
  - {txn: {then: [{put: {key: p/b, value: b}}, {delete: {key: p/a}}, {put: {key: q, value: q}}]}, as: txn}
  - put: {key: p/c, value: c}
  - history: {prefix: p/}
    gives: {changes: [{key: p/c}, {key: p/b, revision: $txn.revision}, {key: p/a, kv: null}, {key: p/a, kv: {value: ""}}]}
  - {history: {prefix: p/, limit: 2}, gives: {changes: [{key: p/c}, {key: p/b}]}}
  - {history: {prefix: p/, after_revision: $txn.revision}, gives: {changes: [{key: p/c}]}}
  - {history: {prefix: p/, after_revision: $first.revision, revision: $txn.revision}, gives: {changes: [{key: p/b}, {key: p/a}]}}

- name: a history of several pages is returned whole, or up to its limit
  steps:
  - {put: {key: a, value: {fill: $it, bytes: 300000}}, for: [a, b, c, d]}
  - history: {key: a}
    gives: {changes: [{kv: {version: 4}}, {kv: {version: 3}}, {kv: {version: 2}}, {kv: {version: 1, value: {fill: a, bytes: 300000}}}]}
  - {history: {key: a, limit: 3}, gives: {changes: [{kv: {version: 4}}, {kv: {version: 3}}, {kv: {version: 2}}]}}

- name: the pages of a history follow their cursor, and omit later changes
  steps:
  - txn: {then: [{put: {key: a, value: "1"}}, {put: {key: b, value: "1"}}]}
  - put: {key: a, value: "2"}
  - {history_page: {prefix: "", limit: 2}, as: page, gives: {changes: [{key: a, kv: {value: "2"}}, {key: b}]}}
  - put: {key: a, value: "3"}
  - history_page: {prefix: "", limit: 2, cursor: $page.cursor}
    gives: {changes: [{key: a, kv: {value: "1"}}], begin: {time_ms: 0}, cursor: ""}
  - {history_page: {key: a, cursor: no cursor}, gives: {error: {code: InvalidArgument}}}

- name: a history says where it begins after a compaction, also without changes
  steps:
  - put: {key: a, value: one}
  - delete: {key: a}
  - put: {key: b, value: one}
  - {put: {key: b, value: two}, as: last}
  - compact: $last.revision
  - {history: {key: a}, gives: {changes: [], begin: {revision: {over: $last.revision-2}, time_ms: 0}}}
  - {history_page: {key: a}, gives: {changes: [], begin: {revision: {over: $last.revision-2}}, cursor: ""}}

- name: the history of an empty key is rejected
  bare: true
  steps:
  - {history: {key: ""}, gives: {error: {code: InvalidArgument}}}

- name: a rule keeps changes through a compaction, with their time and author
  cluster: users
  steps:
  - put: {key: other, value: ""}
  - keep_history: config/
  - {history: {key: config/a}, gives: {changes: [], begin: {time_ms: {over: 1700000000000}}}}
  - {put: {key: config/a, value: one}, as: one}
  - put: {key: config/a, value: two, ttl_ms: 100}
  - {get: {key: config/a}, eventually: true, gives: {kv: null}}
  - {put: {key: other, value: ""}, as: last}
  - compact: $last.revision
  - history: {prefix: config/}
    gives:
      changes:
      - {kv: null, expired: true, author: "", time_ms: {over: 1700000000000}}
      - {kv: {value: two, lease: {over: 0}}, previous: {value: one}, author: driver, expired: false}
      - {revision: $one.revision, author: driver, time_ms: {over: 1700000000000}}
      begin: {time_ms: {over: 1700000000000}}

- name: a history needs the permission to read the key
  cluster: users
  steps:
  - deny: {}
  - {history: {key: a}, gives: {error: {permission_denied: true}}}

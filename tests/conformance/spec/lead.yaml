# Leader-only work. The TTL outlasts each scenario, so a key that goes shows a resignation.
schema: 1
scenarios:
- name: work that finishes resigns and returns
  steps:
  - lead: {name: e, value: me, key: term, work: [finish], ttl_ms: 600000}
    gives: {terms: 1, finished: true}
  ends: {}

- name: work that fails is reported, and runs again
  steps:
  - open: {}
  - lead: {name: e, value: me, key: term, work: [fail, finish], ttl_ms: 600000}
    gives: {terms: 2, finished: true}
  - warned: [planned failure]
  ends: {}

- name: a candidate campaigns again after a loss
  steps:
  - &watch {watch: {start: term, no_deletes: true}, as: watch}
  - &twice {lead: {name: e, value: me, key: term, work: [wait, finish], ttl_ms: 600000}, begin: lead}
  - &leads {events: watch, gives: {events: [{kv: {value: "1"}}]}}
  - {leader: {name: e}, gives: {present: true, value: me}}
  - delete_range: {start: e, end: f}
  - {await: lead, gives: {terms: 2, finished: true}}
  - stored: {}

- name: a candidate outlasts an outage that is longer than its TTL
  cluster: narrow
  steps:
  - *watch
  - {lead: {name: e, value: me, key: term, work: [wait, finish], ttl_ms: 5000}, begin: lead}
  - *leads
  - unreachable: [1]
  - stored: {}
  - unreachable: []
  - {await: lead, gives: {finished: true}}

- name: a candidate waits for a cluster that it has never reached
  cluster: narrow
  steps:
  - open: {client: other}
  - unreachable: [1]
  - open: {client: late, call_timeout_ms: 1000}
  - {lead: {name: e, value: me, key: term, work: [finish], ttl_ms: 600000}, client: late, begin: lead}
  - pass: 2500
  - unreachable: []
  - {await: lead, gives: {finished: true}}

- name: cancelling a leader resigns and reports no loss
  steps:
  - *watch
  - *twice
  - *leads
  - cancel: lead
  - &stopped {await: lead, gives: {terms: 1, finished: false}}
  ends: {}

- name: closing a leader's client resigns and reports no loss
  steps:
  - open: {}
  - *watch
  - *twice
  - *leads
  - close: 30000
  - *stopped
  - not_warned: [was lost, failed, work was running]
  ends: {}

- name: closing a standby's client withdraws it
  steps:
  - open: {}
  - open: {client: other}
  - {campaign: {name: e, value: other, ttl_ms: 600000}, client: other}
  - {watch: {}, client: other, as: watch}
  - *twice
  - {events: watch, client: other, gives: {events: [{kind: put}]}}
  - close: 30000
  - {await: lead, gives: {terms: 0, finished: false}}
  - {count: {consistency: linearizable}, client: other, gives: {count: 1}}

- name: an error that cannot pass is returned
  steps:
  - lead: {name: e, value: me, key: term, work: [finish], ttl_ms: 1}
    gives: {error: {code: InvalidArgument}}

# What an application that has configured no logger finds on standard error, without making a further request.
schema: 1
scenarios:
- name: a registration that reaches no node names its key and the address
  steps:
  - open: {nodes: [0], call_timeout_ms: 1000}
  - {register: {key: a, value: up}, begin: register}
  - warned: [waiting for the cluster, <prefix>a, ":9"]
  - close: 0
  - {await: register, gives: {error: {code: Closed}}}

- name: a superseded registration and a lost lock name their keys
  steps:
  - open: {}
  - open: {client: other}
  - register: {key: a, value: up, ttl_ms: 600000}
  - lock: {name: l, ttl_ms: 600000}
  - write: {a: successor}
  - warned: [another owner, <prefix>a]
  - {delete_range: {start: l}, client: other}
  - warned: [was lost, <prefix>l/]

- name: a missing permission is logged for a registration and a cache
  cluster: users
  steps:
  - register: {key: a, value: up, ttl_ms: 3000}
  - cache: {start: c}
  - deny: {}
  - warned: [cannot register, <prefix>a]
  - warned: [no longer updated, <prefix>c]

- name: a failover is no warning
  steps:
  - register: {key: a, value: up, ttl_ms: 600000}
  - lock: {name: l, ttl_ms: 600000}
  - cache: {}
  - kill_leader: {}
  - put: {key: b, value: one}
  - close: 30000
  - not_warned: [new leader, resumed, <prefix>]

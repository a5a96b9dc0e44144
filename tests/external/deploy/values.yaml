tls: {enabled: true, existingSecret: members, clientAuth: optional, clientCASecret: clients}
auth: {enabled: true, existingSecret: d-engine-root}
# February 30 never comes, so the only backup is the one that the stage starts.
backup: {enabled: true, schedule: "0 0 30 2 *"}
logFormat: text
# All pods share one emulated processor, on which heartbeats are expensive.
resources: {requests: {cpu: 100m, memory: 128Mi}, limits: {memory: 512Mi}}
config: {raft.read_consistency.lease_duration_ms: 3000}

# Appended to deploy/kubernetes/kustomization.yaml, to fit the guest as values.yaml does.
patches:
  - target: {kind: StatefulSet}
    patch: |-
      - {op: replace, path: /spec/template/spec/containers/0/resources/requests/cpu, value: 100m}
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: D_ENGINE__RAFT__READ_CONSISTENCY__LEASE_DURATION_MS, value: "3000"}

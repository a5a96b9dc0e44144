# No TLS and no credentials: every pod that reaches port 9081 can read and write all keys, and join the cluster.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - patch: |-
      apiVersion: apps/v1
      kind: StatefulSet
      metadata:
        name: d-engine
      spec:
        template:
          spec:
            containers:
              - name: d-engine
                env:
                  - { name: D_ENGINE_INSECURE, value: "true" }

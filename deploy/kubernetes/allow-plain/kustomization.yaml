# Beside init or cert-manager, while a running cluster moves to TLS. The cluster is as open as with insecure.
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
                  - { name: D_ENGINE__TLS__ALLOW_PLAIN, value: "true" }

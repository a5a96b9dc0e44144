# Mutual TLS with tls.crt, tls.key and ca.crt of the Secret d-engine-tls. The components init and cert-manager add this.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - path: statefulset.yaml
  # Appended, because Kubernetes expands only the variables that precede this one. For the CLI under `kubectl exec`.
  - target: { kind: StatefulSet, name: d-engine }
    patch: |-
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: { name: D_ENGINE_ENDPOINTS, value: "$(POD_NAME).d-engine.$(POD_NAMESPACE).svc:9081" }
  # Without this, Istio expects plain HTTP/2 on a port named grpc.
  - target: { kind: Service, name: "d-engine(-client)?" }
    patch: |-
      - { op: add, path: /spec/ports/0/appProtocol, value: tls }

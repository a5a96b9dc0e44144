# Without TLS settings or a component of ../kustomization.yaml, the nodes exit at their start.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml

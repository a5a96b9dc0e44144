# kubectl create namespace lead; kubectl apply --kustomize deploy/lead
# The resources are those of the Helm chart. What Helm would fill in is replaced here.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: lead
resources:
  - templates/service-account.yaml
  - templates/role.yaml
  - templates/role-binding.yaml
  - templates/deployment.yaml
# env/0 is D_ENGINE_ENDPOINTS and env/1 D_ENGINE_LEAD_SCOPE: values.yaml says what they are for.
patches:
  - target: { kind: Deployment }
    patch: |-
      - op: replace
        path: /spec/template/spec/containers/0/image
        value: d-engine-lead:0.10.0
      - op: replace
        path: /spec/template/spec/containers/0/env/0/value
        value: ""
      - op: replace
        path: /spec/template/spec/containers/0/env/1/value
        value: ""

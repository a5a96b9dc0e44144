# Three nodes with stable identities: kubectl apply --kustomize deploy/kubernetes
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - base
# Until this names one of three directories, Kustomize fails and changes nothing:
#   init           mutual TLS, with the Secret from `d-engine init --kubernetes d-engine.NAMESPACE`
#   cert-manager   mutual TLS, with a CA and a certificate from cert-manager
#   insecure       no TLS and no credentials: every pod can read and write all keys
# docs/operating/kubernetes.md shows how to secure a running cluster.
components:
  - CHOOSE-init-OR-cert-manager-OR-insecure
# Set this to the image in your registry; the tag is in base/statefulset.yaml.
images:
  - name: d-engine
    newName: d-engine

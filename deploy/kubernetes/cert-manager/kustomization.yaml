# Mutual TLS with certificates from cert-manager. Set the namespace in certificates.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - ../tls
resources:
  - certificates.yaml

# Mutual TLS with the Secret from `d-engine init --kubernetes d-engine.NAMESPACE`.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
components:
  - ../tls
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
                  - { name: D_ENGINE__TLS__CLIENT_CA_FILE, value: /var/run/secrets/d-engine/tls/client-ca.pem }
                  - { name: D_ENGINE__TLS__ACCESS_FILE, value: /var/run/secrets/d-engine/tls/access.toml }
                  - { name: D_ENGINE__TLS__CRL_FILE, value: /var/run/secrets/d-engine/tls/crl.pem }
                  # The kubelet rotates the output of a container.
                  - { name: D_ENGINE__ACCESS__AUDIT_FILE, value: /dev/stdout }
                  - { name: D_ENGINE__ACCESS__AUDIT, value: writes }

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
            - { name: D_ENGINE__TLS__CERT_FILE, value: /var/run/secrets/d-engine/tls/tls.crt }
            - { name: D_ENGINE__TLS__KEY_FILE, value: /var/run/secrets/d-engine/tls/tls.key }
            - { name: D_ENGINE__TLS__PEER_CA_FILE, value: /var/run/secrets/d-engine/tls/ca.crt }
            - { name: D_ENGINE__TLS__PEER_NAME, value: peer.d-engine }
            - { name: D_ENGINE__TLS__CLIENT_CA_FILE, value: /var/run/secrets/d-engine/tls/ca.crt }
            - { name: D_ENGINE__TLS__CLIENT_AUTH, value: required }
            # For the CLI under `kubectl exec`.
            - { name: D_ENGINE_TLS_CA, value: /var/run/secrets/d-engine/tls/ca.crt }
            - { name: D_ENGINE_TLS_CERT, value: /var/run/secrets/d-engine/tls/tls.crt }
            - { name: D_ENGINE_TLS_KEY, value: /var/run/secrets/d-engine/tls/tls.key }
          volumeMounts:
            - name: tls
              mountPath: /var/run/secrets/d-engine/tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: d-engine-tls
            # 0440: the files belong to root and the fsGroup.
            defaultMode: 288
            optional: false

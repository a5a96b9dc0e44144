apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: d-engine-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: d-engine-ca
spec:
  isCA: true
  commonName: d-engine-ca
  secretName: d-engine-ca
  duration: 87600h0m0s
  # With the same key, a renewed CA still verifies the certificates that it has issued.
  privateKey:
    algorithm: ECDSA
    rotationPolicy: Never
  issuerRef:
    name: d-engine-self-signed
---
# Issues the certificates of clients, too. The name peer.d-engine makes a certificate a member's.
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: d-engine-ca
spec:
  ca:
    secretName: d-engine-ca
---
# One certificate for all pods. Nodes reload it when it is renewed.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: d-engine
spec:
  secretName: d-engine-tls
  # Replace `default` with your namespace.
  dnsNames:
    - peer.d-engine
    - "*.d-engine.default.svc"
    - d-engine-client.default.svc
    - d-engine-client.default
    - d-engine-client
  usages: [digital signature, server auth, client auth]
  privateKey:
    algorithm: ECDSA
    encoding: PKCS8
    rotationPolicy: Always
  issuerRef:
    name: d-engine-ca

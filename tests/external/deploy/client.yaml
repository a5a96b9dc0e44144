# A client in another namespace, which prints a counter as it increments it. It exits if a write fails or its lock is lost.
apiVersion: v1
kind: Pod
metadata: {name: client, namespace: shop}
spec:
  restartPolicy: Never
  containers:
    - name: client
      image: localhost/d-engine:VERSION
      args: [lock, held, --ttl=30s, --timeout=20s, --, sh, -c, "while d-engine --timeout 20s kv incr count; do sleep 2; done"]
      env:
        - {name: D_ENGINE_ENDPOINTS, value: "d-engine-client.default.svc:9081"}
        - {name: D_ENGINE_TLS_CA, value: /tls/peer-ca.pem}
        - {name: D_ENGINE_TLS_CERT, value: /tls/shop.pem}
        - {name: D_ENGINE_TLS_KEY, value: /tls/shop.key}
      volumeMounts: [{name: tls, mountPath: /tls}]
  volumes: [{name: tls, secret: {secretName: client}}]

# The pods of the Helm chart have the same name label, so the selectors need the component too.
#
# A DNS name for each node. The names must resolve before a node is ready, because the cluster forms only after all
# initial members have connected.
apiVersion: v1
kind: Service
metadata:
  name: d-engine
  labels: { app.kubernetes.io/name: d-engine }
spec:
  clusterIP: None
  selector: { app.kubernetes.io/name: d-engine, app.kubernetes.io/component: member }
  publishNotReadyAddresses: true
  ports:
    - name: grpc
      port: 9081
    - name: http
      port: 9181
---
# The entry point for clients, which discover the other members from any ready node.
apiVersion: v1
kind: Service
metadata:
  name: d-engine-client
  labels: { app.kubernetes.io/name: d-engine }
spec:
  selector: { app.kubernetes.io/name: d-engine, app.kubernetes.io/component: member }
  ports:
    - name: grpc
      port: 9081

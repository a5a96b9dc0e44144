# A DNS name for each pod, which must resolve before the pod is ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "d-engine.metadata" (list . "") | nindent 2 }}
    app.kubernetes.io/component: members
spec:
  clusterIP: None
  selector:
    {{- include "d-engine.serverLabels" . | nindent 4 }}
  publishNotReadyAddresses: true
  ports:
    - name: grpc
      port: 9081
      {{- include "d-engine.appProtocol" . | nindent 6 }}
    - name: http
      port: 9181
---
# The entry point for clients, which discover the other members from any ready node.
apiVersion: v1
kind: Service
metadata:
  {{- include "d-engine.metadata" (list . "-client") | nindent 2 }}
spec:
  selector:
    {{- include "d-engine.serverLabels" . | nindent 4 }}
  ports:
    - name: grpc
      port: 9081
      {{- include "d-engine.appProtocol" . | nindent 6 }}

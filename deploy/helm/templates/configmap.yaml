# Containers read the number of replicas here when they start, so that it is not part of the pod template.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "d-engine.metadata" (list . "") | nindent 2 }}
data:
  replicas: {{ quote .Values.replicas }}

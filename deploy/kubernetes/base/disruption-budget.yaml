# A drain evicts one pod at a time, so that the cluster keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: d-engine
  labels: { app.kubernetes.io/name: d-engine }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: d-engine, app.kubernetes.io/component: member }

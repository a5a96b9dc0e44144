{{- if .Values.podDisruptionBudget.enabled }}
# A drain evicts one pod at a time, so that the cluster keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "d-engine.metadata" (list . "") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "d-engine.serverLabels" . | nindent 6 }}
{{- end }}

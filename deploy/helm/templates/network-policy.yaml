{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "d-engine.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "d-engine.serverLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 9081
          protocol: TCP
      from:
        # The other members, the hooks and the backup.
        - podSelector:
            matchLabels:
              {{- include "d-engine.releaseLabels" . | nindent 14 }}
        {{- range .Values.networkPolicy.clients }}
        - {{ toJson . }}
        {{- end }}
    {{- /* A rule with an empty `from` would allow every source. */}}
    {{- with .Values.networkPolicy.monitoring }}
    - ports:
        - port: 9181
          protocol: TCP
      from: {{ toJson . }}
    {{- end }}
{{- end }}

{{- if and .Values.endpoints (not .Values.scope) }}
{{- fail "endpoints is set, but scope is not: set it to a name that no other Kubernetes cluster uses with this d-engine cluster" }}
{{- end }}

{{- if .Values.serviceMonitor.enabled }}
{{- $name := include "d-engine.name" . }}
{{- $metadata := include "d-engine.metadata" (list . "") | fromYaml }}
{{- $_ := set $metadata "labels" (merge (dict) (.Values.serviceMonitor.labels | default dict) $metadata.labels) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{ toJson $metadata }}
spec:
  # The alerts and the dashboard expect job="d-engine".
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels:
      {{- include "d-engine.releaseLabels" . | nindent 6 }}
      app.kubernetes.io/component: members
  endpoints:
    - port: http
      interval: {{ quote .Values.serviceMonitor.interval }}
{{- if .Values.serviceMonitor.alerts }}
{{- /* `make generate` copies deploy/monitoring/alerts.yaml. Each release's rules cover only its own pods. */}}
{{- $scope := printf "job=\"d-engine\",namespace=%q,service=%q" .Release.Namespace $name }}
{{- $alerts := .Files.Get "files/alerts.yaml" | fromYaml }}
{{- range required "files/alerts.yaml has no rules" $alerts.groups }}
{{- range .rules }}
{{- $_ := set . "expr" (replace "job=\"d-engine\"" $scope .expr) }}
{{- $_ := set .labels "service" $name }}
{{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ toJson $metadata }}
spec:
  {{- toYaml $alerts | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The name of the StatefulSet, and the prefix of all other names. A Service's name begins with a letter and has no dots. A
CronJob's name has at most 52 characters, which leaves 45 before "-backup". A name that had to be shortened or changed
ends with a hash, so that two releases do not share it.
*/}}
{{- define "d-engine.name" -}}
{{- $name := ternary .Release.Name (printf "%s-d-engine" .Release.Name) (contains "d-engine" .Release.Name) }}
{{- if not (regexMatch "^[a-z][-a-z0-9]{0,44}$" $name) }}
{{- $stem := regexReplaceAll "^([0-9])" (replace "." "-" $name) "d${1}" | trunc 36 }}
{{- $name = printf "%s-%s" $stem (sha256sum .Release.Name | trunc 8) }}
{{- end }}
{{- .Values.fullnameOverride | default $name }}
{{- end }}

{{/* The labels of all pods of the release. */}}
{{- define "d-engine.releaseLabels" -}}
app.kubernetes.io/name: d-engine
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}

{{/* The labels of the pods that run nodes. */}}
{{- define "d-engine.serverLabels" -}}
{{ include "d-engine.releaseLabels" . }}
app.kubernetes.io/component: server
{{- end }}

{{/* The name, the namespace and, last, the labels of an object. Takes the root context and the suffix of the name. */}}
{{- define "d-engine.metadata" -}}
{{- $ := first . -}}
name: {{ printf "%s%s" (include "d-engine.name" $) (last .) | quote }}
namespace: {{ quote $.Release.Namespace }}
labels:
  {{- include "d-engine.releaseLabels" $ | nindent 2 }}
  app.kubernetes.io/managed-by: {{ quote $.Release.Service }}
{{- end }}

{{- define "d-engine.clientHost" -}}
{{ include "d-engine.name" . }}-client.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "d-engine.peerName" -}}
{{ .Values.tls.peerName | default (printf "%s-peer.%s.svc" (include "d-engine.name" .) .Release.Namespace) }}
{{- end }}

{{- define "d-engine.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "d-engine.name" .)) }}
{{- end }}

{{/* Helm reads numbers as floats, which only toJson prints without an exponent. */}}
{{- define "d-engine.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ toJson . }}{{ end }}
{{- end }}

{{/* Nested or dotted settings as environment variables. Takes the prefix of the names and a map. */}}
{{- define "d-engine.settings" -}}
{{- $prefix := first . }}
{{- range $key, $value := last . }}
{{- $name := printf "%s__%s" $prefix ($key | replace "." "__" | upper) }}
{{- if and (kindIs "map" $value) (not (hasSuffix "FLUSH_POLICY" $name)) }}
{{- include "d-engine.settings" (list $name $value) }}
{{- else if kindIs "map" $value }}
{{- fail "write config.raft.persistence.flush_policy as a string in TOML syntax" }}
{{- else if not (kindIs "invalid" $value) }}
- name: {{ quote $name }}
  {{- /* Kubernetes expands $(NAME), and turns $$ into $. */}}
  value: {{ include "d-engine.text" $value | replace "$" "$$" | quote }}
{{- end }}
{{- end }}
{{- end }}

{{/* A quantity of memory, such as 1.5Gi, in bytes. */}}
{{- define "d-engine.bytes" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) }}
{{- $factors := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 }}
{{- mulf (trimSuffix $unit (toString .)) (get $factors $unit) | int64 }}
{{- end }}

{{/* Kubernetes rejects a request above the limit, and a user who lowers only the limit keeps the default request. */}}
{{- define "d-engine.resources" -}}
{{- $resources := deepCopy (.Values.resources | default dict) }}
{{- $limit := include "d-engine.bytes" (($resources.limits).memory | default 0) | int64 }}
{{- $request := include "d-engine.bytes" (($resources.requests).memory | default 0) | int64 }}
{{- if and $limit (gt $request $limit) }}
{{- $_ := set $resources.requests "memory" $resources.limits.memory }}
{{- end }}
{{- toJson $resources }}
{{- end }}

{{/* What all pods have in common. */}}
{{- define "d-engine.pod" -}}
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* What all containers have in common. */}}
{{- define "d-engine.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (include "d-engine.text" (.Values.image.tag | default .Chart.AppVersion)) | quote }}
imagePullPolicy: {{ quote .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: ["ALL"]
{{- end }}

{{/* The arguments that every `d-engine kubernetes` command takes, except for the number of replicas. */}}
{{- define "d-engine.statefulSetArgs" -}}
- --name={{ include "d-engine.name" . }}
- {{ printf "--namespace=%s" .Release.Namespace | quote }}
{{- end }}

{{- define "d-engine.passwordFile" -}}
/var/run/secrets/d-engine/auth/password
{{- end }}

{{/*
How the CLI reaches the cluster, in the hooks, in the backup and under `kubectl exec`. Takes the root context, and any
endpoints besides the client Service.
*/}}
{{- define "d-engine.clientEnv" -}}
{{- $ := first . -}}
{{- /* Without TLS, a client sends its password only if an endpoint begins with http://. */}}
{{- $scheme := ternary "" "http://" $.Values.tls.enabled -}}
- name: D_ENGINE_ENDPOINTS
  value: {{ append (rest .) (printf "%s%s:9081" $scheme (include "d-engine.clientHost" $)) | join "," | quote }}
{{- if $.Values.tls.enabled }}
- name: D_ENGINE_TLS_CA
  value: /var/run/secrets/d-engine/tls/ca.crt
- name: D_ENGINE_TLS_CERT
  value: /var/run/secrets/d-engine/tls/tls.crt
- name: D_ENGINE_TLS_KEY
  value: /var/run/secrets/d-engine/tls/tls.key
{{- end }}
{{- if $.Values.auth.enabled }}
- name: D_ENGINE_USER
  value: root
- name: D_ENGINE_PASSWORD_FILE
  value: {{ include "d-engine.passwordFile" . }}
{{- end }}
{{- end }}

{{- define "d-engine.secretMounts" -}}
{{- if .Values.tls.enabled }}
- name: tls
  mountPath: /var/run/secrets/d-engine/tls
  readOnly: true
{{- end }}
{{- if .Values.auth.enabled }}
- name: auth
  mountPath: /var/run/secrets/d-engine/auth
  readOnly: true
{{- end }}
{{- end }}

{{/* Takes the root context, and whether the pod may start without the Secrets. */}}
{{- define "d-engine.secretVolumes" -}}
{{- $ := first . }}
{{- /* The files belong to root, so mode 0440 needs an fsGroup. OpenShift assigns one by itself. */}}
{{- $group := dig "fsGroup" nil ($.Values.podSecurityContext | default dict) }}
{{- $hasGroup := or (not (kindIs "invalid" $group)) ($.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
{{- $mode := ternary 0440 0444 $hasGroup }}
{{- if $.Values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ include "d-engine.tlsSecret" $ | quote }}
    defaultMode: {{ $mode }}
    optional: {{ last . }}
{{- end }}
{{- if $.Values.auth.enabled }}
- name: auth
  secret:
    secretName: {{ quote $.Values.auth.existingSecret }}
    defaultMode: {{ $mode }}
    optional: {{ last . }}
    items:
      - key: {{ quote $.Values.auth.passwordKey }}
        path: password
{{- end }}
{{- end }}

{{/* The metadata of a Job's pod, which no Service selects. */}}
{{- define "d-engine.jobPodMetadata" -}}
labels:
  {{- include "d-engine.releaseLabels" . | nindent 2 }}
  app.kubernetes.io/component: job
{{- with .Values.jobs.podAnnotations }}
annotations: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Without this, Istio expects plain HTTP/2 on a port named grpc. */}}
{{- define "d-engine.appProtocol" -}}
{{- if .Values.tls.enabled }}appProtocol: tls{{ end }}
{{- end }}

{{- /* Takes the root context and the arguments of d-engine. */}}
{{- define "d-engine.backupPod" -}}
{{- $ := first . -}}
metadata:
  {{- include "d-engine.jobPodMetadata" $ | nindent 2 }}
spec:
  {{- include "d-engine.pod" $ | nindent 2 }}
  restartPolicy: Never
  automountServiceAccountToken: false
  containers:
    - name: backup
      {{- include "d-engine.container" $ | nindent 6 }}
      args: {{ toJson (rest .) }}
      env:
        {{- include "d-engine.clientEnv" (list $) | nindent 8 }}
      resources: {{ toJson $.Values.jobs.resources }}
      volumeMounts:
        - name: backups
          mountPath: /var/lib/d-engine-backups
        {{- include "d-engine.secretMounts" $ | indent 8 }}
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: {{ $.Values.backup.existingClaim | default (print (include "d-engine.name" $) "-backup") | quote }}
    {{- include "d-engine.secretVolumes" (list $ false) | indent 4 }}
{{- end }}

{{- if .Values.backup.enabled }}
{{- $backup := .Values.backup }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "d-engine.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: {{ toJson $backup.timeoutSeconds }}
      template:
        {{- $retention := list "--keep" $backup.keep "--keep-at-least" (toJson $backup.keepAtLeast) }}
        {{- include "d-engine.backupPod" (concat (list . "snapshot" "save" "/var/lib/d-engine-backups") $retention) | nindent 8 }}
{{- if not $backup.existingClaim }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "d-engine.metadata" (list . "-backup") | nindent 2 }}
  annotations:
    helm.sh/resource-policy: keep
    # Argo CD ignores Helm's annotation when it prunes. The pods put these two on the claims of the members.
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    argocd.argoproj.io/compare-options: IgnoreExtraneous
spec:
  accessModes: ["ReadWriteOnce"]
  {{- with $backup.className }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests:
      storage: {{ quote $backup.size }}
---
{{- $pod := include "d-engine.backupPod" (list . "--version") }}
# Most storage classes bind a claim only once a pod uses it, and `helm install --wait` would wait for the first backup.
# A Job's pod cannot change, so the name depends on it.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "d-engine.metadata" (list . (printf "-bind-%s" (sha256sum $pod | trunc 8))) | nindent 2 }}
spec:
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}

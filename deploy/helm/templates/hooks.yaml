{{- $name := include "d-engine.name" . }}
{{- /* Helm takes the hooks of a rollback from the revision that it returns to, so --replicas is always the target. */}}
{{- range $command, $events := dict "prepare-scale-down" "pre-upgrade,pre-rollback" "reconcile" "post-install,post-upgrade,post-rollback" }}
{{- /* Argo CD runs the early hook before the first sync too, so it may need no other object of the release. */}}
{{- $isEarly := eq $command "prepare-scale-down" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "d-engine.metadata" (list $ (ternary "-scale-down" "-reconcile" $isEarly)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $events }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # The command retries by itself until its deadline. Only a pod that was evicted or preempted is started again.
  backoffLimit: 0
  podFailurePolicy:
    rules:
      - action: Ignore
        onPodConditions:
          - type: DisruptionTarget
            status: "True"
  # `helm uninstall` leaves failed hooks behind.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "d-engine.jobPodMetadata" $ | nindent 6 }}
    spec:
      {{- include "d-engine.pod" $ | nindent 6 }}
      restartPolicy: Never
      {{- if $isEarly }}
      automountServiceAccountToken: false
      {{- else }}
      serviceAccountName: {{ quote $name }}
      {{- end }}
      containers:
        - name: {{ $command }}
          {{- include "d-engine.container" $ | nindent 10 }}
          args:
            - kubernetes
            - {{ $command }}
            {{- include "d-engine.statefulSetArgs" $ | nindent 12 }}
            - --replicas={{ $.Values.replicas }}
            - --deadline={{ $.Values.jobs.hookDeadline }}
            {{- if and $.Values.auth.enabled (not $isEarly) }}
            - --root-password-file={{ include "d-engine.passwordFile" $ }}
            {{- end }}
          env:
            {{- include "d-engine.clientEnv" (list $) | nindent 12 }}
            {{- if $isEarly }}
            - name: INSTALLED_REPLICAS
              valueFrom:
                configMapKeyRef:
                  name: {{ quote $name }}
                  key: replicas
                  optional: true
            {{- end }}
          resources: {{ toJson $.Values.jobs.resources }}
      {{- with include "d-engine.secretMounts" $ }}
          volumeMounts:
            {{- indent 12 . }}
      volumes:
        {{- include "d-engine.secretVolumes" (list $ $isEarly) | indent 8 }}
      {{- end }}
{{- end }}

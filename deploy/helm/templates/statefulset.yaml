{{- $name := include "d-engine.name" . }}
{{- $hasMemoryLimit := dig "limits" "memory" "" (.Values.resources | default dict) }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "d-engine.metadata" (list . "") | nindent 2 }}
spec:
  serviceName: {{ quote $name }}
  replicas: {{ .Values.replicas }}
  # The first pod bootstraps only once all others respond, and after an outage no pod is ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "d-engine.serverLabels" . | nindent 6 }}
  # Nothing below depends on the number of replicas or on the revision, so scaling restarts no pod.
  template:
    metadata:
      labels: {{ merge (include "d-engine.serverLabels" . | fromYaml) (.Values.podLabels | default dict) | toJson }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "d-engine.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      terminationGracePeriodSeconds: 30
      {{- if ne .Values.zoneSpread "none" }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: {{ eq .Values.zoneSpread "required" | ternary "DoNotSchedule" "ScheduleAnyway" }}
          labelSelector:
            matchLabels:
              {{- include "d-engine.serverLabels" . | nindent 14 }}
      {{- end }}
      {{- if ne .Values.nodeSpread "none" }}
      {{- $labels := include "d-engine.serverLabels" . | fromYaml }}
      {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (dict "matchLabels" $labels) }}
      # Not a second spread constraint, which the scheduler would ignore on nodes without a zone.
      affinity:
        podAntiAffinity:
          {{- if eq .Values.nodeSpread "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - {{ toJson $term }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm: {{ toJson $term }}
          {{- end }}
      {{- end }}
      containers:
        - name: d-engine
          {{- include "d-engine.container" . | nindent 10 }}
          args:
            - kubernetes
            - server
            {{- include "d-engine.statefulSetArgs" . | nindent 12 }}
            - --replicas=$(REPLICAS)
            - --pod=$(POD_NAME)
            - --volume=/var/lib/d-engine
            - --log-format={{ .Values.logFormat }}
            {{- if $hasMemoryLimit }}
            - --memory-limit=$(MEMORY_LIMIT)
            {{- end }}
            {{- with .Values.leaderPriorities }}
            - --leader-priorities={{ toJson . | trimAll "[]" }}
            {{- end }}
            {{- if .Values.auth.enabled }}
            - --root-password-file={{ include "d-engine.passwordFile" . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: REPLICAS
              valueFrom:
                configMapKeyRef:
                  name: {{ quote $name }}
                  key: replicas
            {{- if $hasMemoryLimit }}
            - name: MEMORY_LIMIT
              valueFrom:
                resourceFieldRef:
                  resource: limits.memory
                  divisor: "1"
            {{- end }}
            {{- if not (contains `"name":"TMPDIR"` (toJson .Values.extraEnv)) }}
            # For `d-engine snapshot`: the root file system is read-only.
            - name: TMPDIR
              value: /var/lib/d-engine
            {{- end }}
            {{- /* Without a quorum, no pod is ready and the client Service has no endpoints. */}}
            {{- $ownAddress := printf "$(POD_NAME).%s.%s.svc:9081" $name .Release.Namespace }}
            {{- include "d-engine.clientEnv" (list . $ownAddress) | nindent 12 }}
            {{- if and .Values.insecure (not (contains `"name":"D_ENGINE_INSECURE"` (toJson .Values.extraEnv))) }}
            - name: D_ENGINE_INSECURE
              value: "true"
            {{- end }}
            {{- $settings := dict "cluster.self_replacement" .Values.selfReplacement }}
            {{- if .Values.tls.enabled }}
            {{- $directory := "/var/run/secrets/d-engine/tls" }}
            {{- $tls := dict "cert_file" (print $directory "/tls.crt") "key_file" (print $directory "/tls.key") }}
            {{- $_ := set $tls "peer_ca_file" (print $directory "/ca.crt") }}
            {{- $_ := set $tls "peer_name" (include "d-engine.peerName" .) }}
            {{- if ne .Values.tls.clientAuth "none" }}
            {{- $_ := set $tls "client_auth" .Values.tls.clientAuth }}
            {{- $clientDirectory := empty .Values.tls.clientCASecret | ternary $directory "/var/run/secrets/d-engine/client-ca" }}
            {{- $_ := set $tls "client_ca_file" (print $clientDirectory "/ca.crt") }}
            {{- end }}
            {{- $_ := set $settings "tls" $tls }}
            {{- end }}
            {{- include "d-engine.settings" (list "D_ENGINE" $settings) | indent 12 }}
            {{- include "d-engine.settings" (list "D_ENGINE" .Values.config) | indent 12 }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - name: grpc
              containerPort: 9081
            - name: http
              containerPort: 9181
          startupProbe:
            httpGet:
              path: /health
              port: http
            periodSeconds: 1
            failureThreshold: 60
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            periodSeconds: 2
          livenessProbe:
            httpGet:
              path: /health
              port: http
            periodSeconds: 10
            failureThreshold: 6
          resources: {{ include "d-engine.resources" . }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/d-engine
            {{- include "d-engine.secretMounts" . | indent 12 }}
            {{- if and .Values.tls.enabled .Values.tls.clientCASecret }}
            - name: client-ca
              mountPath: /var/run/secrets/d-engine/client-ca
              readOnly: true
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      {{- if or .Values.tls.enabled .Values.auth.enabled .Values.extraVolumes }}
      volumes:
        {{- include "d-engine.secretVolumes" (list . false) | indent 8 }}
        {{- if and .Values.tls.enabled .Values.tls.clientCASecret }}
        - name: client-ca
          secret:
            secretName: {{ quote .Values.tls.clientCASecret }}
            items:
              - key: {{ .Values.tls.clientCAKey | default "ca.crt" | quote }}
                path: ca.crt
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
      {{- end }}
  # Kubernetes rejects any change below, even a new annotation, when an existing release is upgraded.
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}

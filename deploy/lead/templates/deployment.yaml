apiVersion: apps/v1
kind: Deployment
metadata:
  name: d-engine-lead
  namespace: "{{ .Release.Namespace }}"
  labels: { app.kubernetes.io/name: d-engine-lead }
spec:
  # Both replicas are active, so losing one causes no interruption.
  replicas: 2
  selector:
    matchLabels: { app.kubernetes.io/name: d-engine-lead }
  template:
    metadata:
      labels: { app.kubernetes.io/name: d-engine-lead }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8080"
    spec:
      serviceAccountName: d-engine-lead
      securityContext:
        # Runs as the image's user, or as the user that OpenShift assigns.
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: d-engine-lead }
      # Pods on a lost node are replaced after this time instead of the default five minutes.
      tolerations:
        - { key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30 }
        - { key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30 }
      containers:
        - name: controller
          image: "{{ .Values.image }}"
          args: [controller]
          # Environment variables instead of arguments, so that `plan` in this container finds the same routing
          # decisions.
          env:
            - name: D_ENGINE_ENDPOINTS
              value: "{{ .Values.endpoints }}"
            - name: D_ENGINE_LEAD_SCOPE
              value: "{{ .Values.scope }}"
          # For a d-engine cluster: the client's variables, such as D_ENGINE_TLS_CA, and the files that they name.
          envFrom:
            - secretRef: { name: d-engine-lead-env, optional: true }
          volumeMounts:
            - { name: credentials, mountPath: /var/run/secrets/d-engine, readOnly: true }
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet: { path: /ready, port: http }
            periodSeconds: 2
          livenessProbe:
            httpGet: { path: /health, port: http }
          resources:
            requests: { cpu: 50m, memory: 64Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
      volumes:
        - name: credentials
          secret: { secretName: d-engine-lead-files, optional: true }

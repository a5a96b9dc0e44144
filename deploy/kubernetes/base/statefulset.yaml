apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: d-engine
  labels: { app.kubernetes.io/name: d-engine }
spec:
  serviceName: d-engine
  replicas: 3
  # Start all pods in parallel: the first node is not ready until the others are running.
  podManagementPolicy: Parallel
  # Kubernetes rejects any change to this selector. It may also match other pods, which have other names and owners.
  selector:
    matchLabels: { app.kubernetes.io/name: d-engine }
  template:
    metadata:
      labels: { app.kubernetes.io/name: d-engine, app.kubernetes.io/component: member }
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9181"
    spec:
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        fsGroup: 10001
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: d-engine, app.kubernetes.io/component: member }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: d-engine, app.kubernetes.io/component: member }
      containers:
        - name: d-engine
          image: d-engine:0.10.0
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          # A node's id is its pod's ordinal plus one. The id never changes, and the volume belongs to that id. Members
          # find each other within their namespace; clients may connect from any namespace. Pods without data form a new
          # cluster only after `d-engine member new-cluster` has run in d-engine-0. In an IPv6 cluster, replace
          # 0.0.0.0 with [::].
          args:
            - server
            - --node-id=$(POD_NAME)
            - --initial-cluster=1=d-engine-0.d-engine:9081,2=d-engine-1.d-engine:9081,3=d-engine-2.d-engine:9081
            - --initial-cluster-state=existing
            - --self-replacement
            - --listen-address=0.0.0.0:9081
            - --advertise-address=$(POD_NAME).d-engine.$(POD_NAMESPACE).svc:9081
            - --monitoring-address=0.0.0.0:9181
            - --data-dir=/var/lib/d-engine/data
            - --log-format=json
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # For `d-engine snapshot`: the root file system is read-only.
            - name: TMPDIR
              value: /var/lib/d-engine
            # A sidecar or `kubectl port-forward` connects from within the pod, on behalf of any client.
            - name: D_ENGINE__ACCESS__TRUST_SAME_HOST
              value: "false"
          ports:
            - name: grpc
              containerPort: 9081
            - name: http
              containerPort: 9181
          # Startup: the process responds, even before it has loaded its data. Readiness: the node has a leader and
          # serves requests. Liveness: the node has not failed, with or without a quorum, and also while it loads its
          # data.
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
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/d-engine
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi

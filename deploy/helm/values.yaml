# docs/operating/kubernetes.md explains these values, and values.schema.json checks them.

# The number of voters: 1, 3, 5, 7 or 9. Change it with `helm upgrade`, never with `kubectl scale`.
replicas: 3

image:
  repository: d-engine
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# The name of the StatefulSet and the prefix of all other names. The default is RELEASE-d-engine. It cannot change later.
fullnameOverride: ""

# The storage quota is derived from the memory limit: (limit - 400Mi) / 3. A memory request above the limit is lowered.
resources:
  requests:
    cpu: 500m
    memory: 2Gi
  limits:
    memory: 2Gi

# The volume of each pod. Kubernetes does not allow changes to these values after the installation.
storage:
  # At least 1 GiB plus four times the quota.
  size: 10Gi
  # The default is the cluster's default StorageClass.
  className: ""

# Any settings of docs/reference/configuration.md, such as `store.max_bytes: 1000000000`.
config: {}

# Whether a pod whose volume is lost or corrupt replaces its member without an operator.
selfReplacement: true

# The leader priority of each pod, starting with the first.
leaderPriorities: []

# json or text.
logFormat: json

# The chart requires tls.enabled, and either tls.clientAuth: required or auth.enabled. `d-engine init --kubernetes` writes
# such values. With insecure: true it requires neither, and any pod can then read and write all keys.
insecure: false

tls:
  enabled: false
  # A Secret with tls.crt, tls.key and ca.crt. If it is empty, cert-manager issues the certificate.
  existingSecret: ""
  certManager:
    # The issuer, such as {name: my-ca, kind: ClusterIssuer}. It must put its CA into ca.crt. By default, the chart
    # creates a CA of the cluster's own.
    issuerRef: {}
    # Additional names at which clients reach the cluster.
    extraDnsNames: []
  # The DNS name that makes a certificate a member's. The default is NAME-peer.NAMESPACE.svc.
  peerName: ""
  # Whether clients must present a certificate: none, optional or required.
  clientAuth: none
  # A Secret with the CAs of client certificates, and their key in it. The default is the CA of the members.
  clientCASecret: ""
  clientCAKey: ca.crt

auth:
  enabled: false
  # A Secret with the password of the user root.
  existingSecret: ""
  passwordKey: password

# Spreading over topology.kubernetes.io/zone: none, preferred or required.
zoneSpread: preferred
# Whether each pod gets a Kubernetes node of its own: none, preferred or required.
nodeSpread: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# On OpenShift, set runAsUser and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  fsGroup: 10001
  seccompProfile:
    type: RuntimeDefault

# Additional entries of the server's container and pod, for example for JWT keys or an access file.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# A drain evicts one pod at a time.
podDisruptionBudget:
  enabled: true

# The release's own pods can always connect. Both lists contain NetworkPolicyPeers; an empty list allows no other pod.
networkPolicy:
  enabled: false
  # Sources that may connect to port 9081. The default is every pod of the namespace.
  clients:
    - podSelector: {}
  # Sources that may read metrics on port 9181. The default is every pod of every namespace.
  monitoring:
    - namespaceSelector: {}

# For the Prometheus operator.
serviceMonitor:
  enabled: false
  interval: 15s
  # Whether to create a PrometheusRule with the alerts, too.
  alerts: true
  # Labels by which your Prometheus selects both objects.
  labels: {}

backup:
  enabled: false
  schedule: "17 3 * * *"
  timeZone: Etc/UTC
  # Backups older than this are deleted, except for the newest keepAtLeast.
  keep: 14d
  keepAtLeast: 7
  timeoutSeconds: 3600
  # A PersistentVolumeClaim for the backups. By default, the chart creates one, which `helm uninstall` keeps.
  existingClaim: ""
  size: 20Gi
  className: ""

# The pods of the hooks and of the backup.
jobs:
  # How long a hook waits for the cluster. Keep it below Helm's --timeout.
  hookDeadline: 4m
  podAnnotations: {}
  resources:
    requests:
      cpu: 50m
      memory: 64Mi

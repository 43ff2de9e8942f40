# The chart's settings. docs/kubernetes.md shows how to install, grow and shrink a cluster.

# The image that you have built from the Dockerfile and pushed, with its tag or digest. Required.
image: ""
imagePullPolicy: IfNotPresent
# Names of Secrets.
imagePullSecrets: []

# Number of brokers: 3 or more, or 1 for trying out. Lowering it drains the last brokers first.
replicas: 3

# Secret with tls.crt, tls.key and ca.crt, for all brokers. Required.
tlsSecret: ""
# Secret with the username and password of the first administrator. Required.
adminSecret: ""
# Secret with a ca.crt. Clients may log in with the certificates that this CA signs.
clientCaSecret: ""
# Runs without TLS and logins, in place of the three Secrets. Whoever reaches a broker may do everything.
insecure: false

# Each broker's volume. It needs a local file system such as ext4 or XFS, not NFS. An empty class is the default one.
volumeSize: 100Gi
storageClass: ""

# Label of the nodes whose value becomes each broker's rack, such as topology.kubernetes.io/zone.
# The chart then creates a ClusterRole that may read nodes.
rackLabel: ""
# Keeps two brokers from sharing a node, whose failure would stop both.
oneBrokerPerNode: true

# Keys of docs/configuration.md, such as `limits.partitions: 50000`.
config: {}

# A listener for clients outside Kubernetes. It gets one Service for each broker, and one to bootstrap from.
outside:
  # LoadBalancer or NodePort. Empty: no such listener.
  type: ""
  # Clients bootstrap from RELEASE.DOMAIN, and reach broker N at RELEASE-N.DOMAIN.
  domain: ""
  # LoadBalancer: the networks that may connect. Required.
  sourceRanges: []
  # LoadBalancer: also serves Flowstone's own clients. Those inside Kubernetes then use the outside addresses, too.
  grpc: false
  # NodePort: the port to bootstrap from. Broker N has this port + 1 + N. Required.
  nodePort: null
  # Annotations of these Services.
  annotations: {}

# The HTTP API and the web console, on port 7073 of the Service RELEASE. They use the same TLS and logins.
http:
  enabled: false
  # URLs by which people reach the port through your Ingress or Gateway. An OIDC login returns to the first.
  urls: []

# Objects for the Prometheus Operator: a PodMonitor, and a PrometheusRule with the alerts.
prometheus:
  enabled: false
  # Secret with a username and password. The chart creates this user with the role `viewer`.
  loginSecret: ""
  # The labels by which your Prometheus selects such objects.
  labels: {}

# Admits only brokers to the port for brokers.
networkPolicy:
  enabled: true
  # Who may use the client and HTTP ports inside Kubernetes, as in `from` of a NetworkPolicy. Empty: everybody.
  clients: []

# Refuses an upgrade while the cluster is unhealthy, because one more stopped broker could cost a majority.
requireHealthy: true
# Seconds that a restarted broker must be ready before the next one stops.
minReadySeconds: 10

resources:
  requests:
    cpu: "1"
    memory: 2Gi

# On OpenShift, which assigns its own ids, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# As in a pod.
nodeSelector: {}
tolerations: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

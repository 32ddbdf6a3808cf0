# See docs/operate/kubernetes.md.

# The number of brokers. When it shrinks, a job retires the departing ones first.
replicas: 3
# A cluster-wide admission policy that keeps a manifest from removing brokers before that job has
# retired them: `always`, `never`, or `auto` for only `helm template` and Argo CD.
scaleGuard: auto
# Run one broker without ZooKeeper, whatever `replicas` says.
standalone: false

image:
  repository: bellwether
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

auth:
  # The first administrator. Both values apply only to a new cluster.
  username: admin
  # The default is random.
  password: ""
  # Replaces the generated Secret. Required with `helm template` and Argo CD.
  existingSecret: ""

# TLS on all client ports. Set either `secretName` or `issuerRef`.
tls:
  # A Secret with tls.crt and tls.key.
  secretName: ""
  # A cert-manager issuer, such as {kind: ClusterIssuer, name: internal}.
  issuerRef: {}
  # Names for cert-manager to add to those inside Kubernetes.
  dnsNames: []
  # The Secret's key that the chart's commands trust, and a name that the certificate covers. The
  # default name is NAME.NAMESPACE.svc.
  caKey: ca.crt
  serverName: ""
  # Keeps the plaintext ports open too, while clients move to TLS.
  allowPlaintext: false

# The native, AMQP and HTTP ports are always open.
protocols:
  mqtt: false
  stomp: false
  # RabbitMQ's stream protocol.
  stream: false
  websocket: false

# Definitions to import at every start. Set one of the two. They never change the password or the
# tags of auth.username.
definitions:
  # The file's text: --set-file definitions.json=FILE.
  json: ""
  # A Secret with the key definitions.json.
  secretName: ""

# The text of bellwether.toml. The chart's own settings override it.
config: ""

racks:
  # Use this label of each broker's node as its rack. Creates a ClusterRole that may read nodes.
  enabled: false
  nodeLabel: topology.kubernetes.io/zone
  # Two or three values of that label, such as [a, b, c]. The brokers spread evenly over these
  # sites, and a confirm needs replicas in two of them. Implies `enabled`. Two sites need
  # `replicas` of 4 or more. Three sites need 3 or more, but not 4, 7, 10 and so on.
  sites: []
  # With two sites, a third that runs ZooKeeper but no broker. Omit it with zookeeper.external.
  zookeeperOnlySite: ""

# Kubernetes refuses to change these after the installation.
persistence:
  size: 20Gi
  storageClass: ""

resources:
  requests: { cpu: 250m, memory: 1Gi }
  limits: { memory: 2Gi }

zookeeper:
  # An existing ensemble with a chroot, such as zk1:2181,zk2:2181,zk3:2181/bellwether. The chart
  # then installs none.
  external: ""
  # The former value of `external`, to allow another chroot or all new servers.
  movedFrom: ""
  # 1, 3 or 5. It cannot change after the installation.
  replicas: 3
  image: docker.io/library/zookeeper:3.9
  heap: 512m
  # Kernel settings for fast elections after a cut between sites. The kubelets must allow
  # net.ipv4.tcp_retries2; see docs/operate/sites.md.
  tcpSysctls: false
  persistence:
    size: 5Gi
    storageClass: ""
  resources:
    requests: { cpu: 100m, memory: 512Mi }
    limits: { memory: 1Gi }
  # They override those at the top level.
  podLabels: {}
  podAnnotations: {}

# Scheduled backups of the whole cluster, on a volume of their own.
backup:
  enabled: false
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  # Stops the schedule, as a restore needs.
  suspend: false
  # The number of backups to keep. The volume needs space for two more.
  keep: 7
  # With monitoring.alerts, an alert fires when no backup has succeeded for this long. It is also
  # the time limit of one backup.
  staleAfterHours: 26
  # A claim to use instead of `persistence`.
  existingClaim: ""
  persistence:
    size: 50Gi
    storageClass: ""
  resources:
    requests: { cpu: 10m, memory: 64Mi }
    limits: { memory: 1Gi }

# The Service for clients. The web UI has its own, which is always of type ClusterIP.
service:
  type: ClusterIP
  annotations: {}

# An Ingress for the web UI and the HTTP API. It must admit requests of 32 MiB, for imports; the
# chart sets the annotation for ingress-nginx.
ingress:
  enabled: false
  host: ""
  className: ""
  # A Secret with the certificate for `host`.
  tlsSecretName: ""
  annotations: {}

networkPolicy:
  enabled: true
  # NetworkPolicy peers that may reach the client ports. An empty list admits all.
  clientsFrom: []
  # Peers that may read the metrics, which name all queues. An empty list admits nobody, or with
  # monitoring.serviceMonitor the release's namespace and the namespace `monitoring`.
  metricsFrom: []

monitoring:
  # These three need the Prometheus Operator.
  serviceMonitor: false
  alerts: false
  # Recording rules for alerts and autoscalers that use RabbitMQ's metrics.
  rabbitmqMetrics: false
  # The address of the runbooks in your copy of the manual, to which each alert then links. For
  # example, https://docs.example/bellwether/runbooks.html for the book, or
  # https://git.example/bellwether/blob/main/docs/runbooks.md for the repository. If it is empty,
  # an alert's runbook_url is only a path in the repository.
  runbookUrl: ""
  # A ConfigMap for Grafana's dashboard sidecar.
  dashboard: false
  # Labels by which Prometheus and Grafana select them.
  labels: {}

# `required` never puts two brokers, or two ZooKeeper servers, on one node. Use it in production.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
# For every pod.
podLabels: {}
podAnnotations: {}
# Set to false where the platform assigns user ids, as OpenShift does.
fixedUserIds: true

# For every container of the broker's image.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# The default is RELEASE-bellwether, or the release's name if it contains "bellwether".
fullnameOverride: ""
clusterDomain: cluster.local
# "[::]" for pods with IPv6 addresses.
listenAddress: 0.0.0.0

# One release is one region. docs/deploy/kubernetes.md shows how to install three.

# Name of the region: 1 to 63 of a-z, 0-9 and -. Empty: the name of the release.
region: ""
# Name of the whole installation; the same in every region.
cluster: anabranch

# All other regions, with the addresses (host:port) at which their nodes take gossip.
#   - name: us
#     gossip: [us-1.example.com:7103, us-2.example.com:7103, us-3.example.com:7103]
regions: []

# Number of nodes. An odd number: the region writes while more than half of them run.
nodes: 3
# Id of the first node. Raise it for a restore that keeps the old volumes.
firstNode: 1
# Set this to true before you add nodes to a region that exists; see docs/deploy/kubernetes.md.
join: false
# Set this to true if the region is added to an installation that exists; see docs/operate/adding-and-removing-regions.md.
# It sets the key `learner`.
guest: false

image:
  repository: anabranch
  tag: ""  # Empty: the version of the chart's application.
  pullPolicy: IfNotPresent
  pullSecrets: []

tls:
  # Secret with ca.crt, tls.crt and tls.key. The certificate carries the DNS name REGION.region.anabranch.
  secret: anabranch-tls
  # Serve clients over TLS also without access control.
  api: false
  # CA that signs the certificates of users, in PEM.
  clientCa: ""
  # Revoked certificates and revocation lists, in PEM. It sets the key `tls.revoked`.
  withdrawn: ""

# Access control (docs/secure/access-control.md). Clients then use TLS, so the certificate also carries the names that they use.
# With false, every caller may do everything.
access: true

storage:
  # To raise it later, follow docs/deploy/kubernetes.md.
  size: 50Gi
  # Empty: the default class of the cluster.
  className: ""

# Keys of the configuration file (docs/reference/configuration.md), in TOML. They are merged with those of the chart.
# Pods and services get a port for each key of [listen], such as http = "0.0.0.0:7106".
config: ""

# Set by `anabranch init`. Your `config` and `envFrom` add to these, and win.
plan:
  config: ""
  envFrom: []

# For the pods of nodes and of jobs, as Kubernetes defines them.
env: []
envFrom: []
volumes: []
volumeMounts: []
initContainers: []

serviceAccount:
  create: false
  # Empty: the name of the release with `create`, or else the default account.
  name: ""
  annotations: {}
  mountToken: false

# Services for clients outside the Kubernetes cluster.
external:
  # Any of api (port 7101), console (7104, without TLS), kafka (7105), http (7106) and global (7107).
  protocols: []
  # LoadBalancer, NodePort, or ClusterIP behind a proxy of your own.
  type: LoadBalancer
  # Name that each node announces, such as api-eu-{node}.example.com. Each node then has its own service.
  host: ""
  # Fixed ports for NodePort, by protocol, such as {kafka: "3090{node}"}.
  nodePorts: {}
  # With `host`, {node} stands for the number of the node.
  annotations: {}
  # Networks that the load balancer lets in. Empty: all.
  sourceRanges: []

# A job that reads and checks the whole backup. The nodes make backups themselves: set backup.to in `config`.
verify:
  # In UTC, such as "@daily". Empty: never.
  schedule: ""
  # Time that a run may take, in seconds.
  within: 21600
  resources:
    requests: {cpu: 100m, memory: 256Mi}

# Consumers that post the events of a group to a URL (docs/develop/webhooks.md), by name.
#   billing:
#     url: https://billing.example.com/hook
#     # Secret with signing-secret. With access control, it also has tls.crt and tls.key of a user who may consume the group.
#     secret: billing-webhook
#     group: billing     # Default: the name.
#     concurrency: 16    # Posts of one pod at a time.
#     replicas: 1
#     maxReplicas: 0     # Above 0, KEDA scales from `replicas` up to this.
#     lagThreshold: 100  # Waiting events for which KEDA asks for one pod.
#     args: []           # Further flags, such as --header=@/webhook/headers for the key `headers` of the secret.
#     env: []            # Further variables, such as SSL_CERT_FILE.
#     resources: {}
webhooks: {}

# PostgreSQL tables that are kept equal to the aggregates of a category (docs/develop/sql.md), by name. A '-' in the name is '_' in SQL.
#   budget:
#     # Secret with url. With access control, it also has tls.crt and tls.key of a user who may read the category.
#     secret: budget-database
#     category: budget   # Default: the name.
#     databaseCa: false  # True if the secret has the database's CA as database-ca.crt. TLS is then required.
#     replicas: 1
#     resources: {}
tables: {}

restore:
  # What was lost: region or installation. While it is set, no node runs, and a job fills the volume of `firstNode`.
  as: ""
  # Id of a node whose volume is left. The job then recovers that volume, and uses no backup.
  survivor: 0
  # Time to go back to, such as "2026-03-10T14:30:00Z".
  until: ""
  # Accepts the loss of resident payloads (docs/manage-data/data-residency.md).
  losePayloads: false
  # Fires no timer until the lost events are imported (docs/develop/timers.md). Only for an installation.
  holdTimers: false
  # Lets timers fire instead. If timers wait in the backup, the job fails without one of the two.
  fireTimers: false
  # Places of the backup and of the keys of subjects. Empty: those in `config`.
  from: ""
  keys: ""

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}

# A service for each node, through which other regions reach its gossip port (UDP).
gossip:
  # LoadBalancer, NodePort, or ClusterIP if all regions are in the same Kubernetes cluster.
  type: LoadBalancer
  # Names of these services, in the order of the nodes. external-dns publishes them.
  hosts: []
  # {node} stands for the number of the node.
  annotations: {}
  # Networks that the load balancer lets in. Empty: all.
  sourceRanges: []

# DoNotSchedule or ScheduleAnyway, if two nodes would share a machine or a zone.
# With DoNotSchedule, each node needs a machine of its own. Zones are filled evenly.
spread:
  machines: DoNotSchedule
  zones: ScheduleAnyway

# Time that a node has to stop in order, in seconds.
stopWithin: 60

monitoring:
  # ServiceMonitor of the Prometheus operator.
  metrics: false
  # PrometheusRule with the alerts of deploy/prometheus/alerts.yaml.
  alerts: false
  # ConfigMap with the dashboards of deploy/grafana/dashboards, for the Grafana sidecar.
  dashboards: false
  # Address at which you publish the directory docs. The alerts then link to their runbooks there.
  docsUrl: ""
  # Labels by which the operator and the sidecar find these objects.
  labels: {}

# Number of the one revision that may replace pods although the region loses its majority. The refusal names it.
acceptOutage: 0

# Labels of all objects and pods.
commonLabels: {}
podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
affinity: {}
# Each of these two replaces the chart's own context as a whole. The chart runs pods as user 65532, which OpenShift forbids.
podSecurityContext: {}
securityContext: {}
# Times and thresholds of the probes startup, liveness and readiness, such as {startup: {failureThreshold: 360}}.
probes: {}

# Changes to any object. Use them for settings that have no value here; see docs/deploy/kubernetes.md.
patches: []

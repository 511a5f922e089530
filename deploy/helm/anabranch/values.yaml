# One release is one region. docs/kubernetes.md shows how to install three.

# Name of the region: 1 to 63 of a-z, 0-9 and -. Empty: the name of the release.
region: ""
# Name of the whole installation; the same in every region.
cluster: anabranch

# All other regions, with the addresses (host:port) at which their nodes take gossip. Their names are fixed
# when this region is born; addresses may change.
#   - name: us
#     gossip: [us-1.example.com:7103, us-2.example.com:7103, us-3.example.com:7103]
regions: []

# Number of nodes. An odd number: the region writes while more than half of them run.
nodes: 3
# Set this to true before you add nodes to a region that exists; see docs/kubernetes.md.
join: false
# Set this to true if the region is added to an installation that exists; see docs/regions.md.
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
  # Authority of the certificates of users, in PEM.
  clientCa: ""
  # Certificates that are refused, and revocation lists, in PEM.
  withdrawn: ""

# Access control (docs/access.md). Clients then use TLS, so the certificate also carries the names that they use.
# With false, every caller may do everything.
access: true

storage:
  size: 50Gi
  # Empty: the default class of the cluster.
  className: ""

# More keys of the configuration file, in TOML, for example "[log]\ncache-size = \"256MiB\"".
# docs/configuration.md lists them.
config: ""

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}

# A service for each node, through which other regions reach its gossip port (UDP).
gossip:
  # LoadBalancer, NodePort, or ClusterIP if all regions are in the same Kubernetes cluster.
  type: LoadBalancer
  # Annotations of these services. {node} stands for the number of the node, for example in
  # external-dns.alpha.kubernetes.io/hostname: us-{node}.example.com
  annotations: {}

# DoNotSchedule or ScheduleAnyway, if two nodes would share a machine or a zone.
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
  # Labels by which the operator and the sidecar find these objects.
  labels: {}

podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

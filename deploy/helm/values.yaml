# Settings of the chart. docs/operate/kubernetes.md shows how to install it. Unknown values are errors.
# These values are experimental: any version can change them, see docs/reference/compatibility.md.
# Helm merges your mappings with these, and replaces lists. To remove a key, such as resources.limits.cpu, set it to null.

image:
  repository: ghcr.io/go-api-gateway-pro/gateway
  tag: ""                          # empty: the version of the chart. With a digest: VERSION@sha256:…
  pullPolicy: IfNotPresent

replicas: 3

autoscaling:                       # by CPU; replaces replicas
  enabled: false                   # in a running release, follow "Autoscaling" in docs/operate/kubernetes.md
  minReplicas: 3
  maxReplicas: 10
  targetCPUUtilization: 70         # percent

# The configuration of the gateway. docs/reference/configuration.md lists all keys. The chart adds what its pods need, such as
# ports and the address of Redis, and no rate limits. Without jwt, tokens of the issuer api-gateway are verified with JWT_SECRET.
# Without routes, there is one that answers /api/status. Running nodes reload a change, except for server, admin, redis
# and cluster, which replaces the pods.
config: {}

# Networks of the ingress controller, which may set X-Forwarded-For.
trustedProxies: []

# Variables for ${NAME} in config, and files such as certificates: lists as in a Pod.
env: []
envFrom: []
volumes: []
volumeMounts: []

# The name of a Secret with JWT_SECRET, ADMIN_TOKEN, CLUSTER_SECRET_KEY and optionally REDIS_PASSWORD. All its keys become variables.
# Empty: the chart creates one with random values, which stay the same after an upgrade. Tools that only render the chart, such as
# Argo CD, cannot read the old values, so they need an existing Secret.
existingSecret: ""

# One Redis with a volume. While it restarts, each node enforces its share of the limits.
redis:
  enabled: true
  image: redis:7-alpine
  address: ""                      # host:port of your own Redis, with enabled: false. config.redis has TLS and Sentinel
  password: ""                     # empty: random for the bundled Redis, none for your own
  persistence:
    enabled: true                  # false: quotas may reset when Redis restarts, see docs/concepts/rate-limiting.md
    size: 2Gi
    storageClass: ""               # empty: the default class of the cluster
  podSecurityContext: {runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, fsGroup: 999, seccompProfile: {type: RuntimeDefault}}

# The claim for the state directory of a single pod without Redis. With Redis, each pod has an emptyDir instead.
# A volume that volumeMounts puts at /var/lib/gateway replaces either.
state:
  size: 1Gi
  storageClass: ""                 # empty: the default class of the cluster

service:
  type: ClusterIP                  # or LoadBalancer, NodePort
  # port: 80                       # 443 with config.server.tls or http_port. Port 80 then leads to http_port
  annotations: {}                  # for the load balancer of your cloud
  externalTrafficPolicy: ""        # empty: Local, which preserves the addresses of clients
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  ipFamilyPolicy: ""

# The Service RELEASE-admin, with the admin port as 9901. Also add its callers to networkPolicy.metricsFrom.
adminService:
  enabled: false

# More manifests, such as an Ingress. Their values can contain templates, such as the name of the Service:
# '{{ include "gateway-pro.fullname" . }}'.
# For literal braces, as in a PrometheusRule, write {{`{{ $labels.instance }}`}}.
extraObjects: []

# For the Prometheus Operator. It gets an admin token with the role viewer, METRICS_TOKEN in the Secret. An existingSecret needs that
# key and METRICS_TOKEN_HASH: `gateway admins generate pod-monitor` prints both values.
podMonitor:
  enabled: false
  labels: {}                       # what your Prometheus selects, such as release: kube-prometheus-stack
  interval: ""                     # empty: the default of Prometheus

networkPolicy:
  enabled: true
  metricsFrom:                     # who may connect to the admin port: a list like from in a NetworkPolicy
    - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      podSelector: {matchLabels: {app.kubernetes.io/name: prometheus}}

# For all objects and pods.
commonLabels: {}

# For the pods of the gateway and of Redis, as in a Pod.
imagePullSecrets: []               # such as [{name: registry}]
serviceAccountName: ""             # an existing one; the pods do not use the Kubernetes API
priorityClassName: ""
nodeSelector: {}
tolerations: []

# For the pods of the gateway only.
resources:
  requests: {cpu: 500m, memory: 256Mi}
  limits: {cpu: "2", memory: 1Gi}  # the defaults for requests in progress, bodies and the cache follow from it
podLabels: {}
podAnnotations: {}
podSecurityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, seccompProfile: {type: RuntimeDefault}}
affinity: {}
topologySpreadConstraints:         # without a labelSelector, a constraint selects the pods of the gateway
  - {topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}
  - {topologyKey: topology.kubernetes.io/zone, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway}

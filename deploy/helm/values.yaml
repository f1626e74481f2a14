# Settings of the chart. docs/operate/kubernetes.md shows how to install it.

image:
  repository: ghcr.io/go-api-gateway-pro/gateway
  tag: ""                          # empty: the version of the chart
  pullPolicy: IfNotPresent

replicas: 3

autoscaling:                       # by CPU; replaces replicas
  enabled: false
  minReplicas: 3
  maxReplicas: 10
  targetCPUUtilization: 70         # percent

# One Redis with a volume. While it restarts, each node enforces its share of the limits.
redis:
  enabled: true
  image: redis:7-alpine
  address: ""                      # host:port of your own Redis, with enabled: false
  password: ""                     # empty: random for the bundled Redis, none for your own
  persistence:
    enabled: true                  # false: quotas may reset when Redis restarts, see docs/concepts/rate-limiting.md
    size: 2Gi
    storageClass: ""               # empty: the default class of the cluster

# The name of a Secret with JWT_SECRET, ADMIN_TOKEN, CLUSTER_SECRET_KEY and optionally REDIS_PASSWORD. Empty: the chart creates one
# with random values, which stay the same after an upgrade. Tools that only render the chart, such as Argo CD, cannot read the
# old values, so they need an existing Secret.
existingSecret: ""

service:
  type: ClusterIP                  # or LoadBalancer
  port: 80
  annotations: {}                  # for the load balancer of your cloud

resources:
  requests: {cpu: 500m, memory: 256Mi}
  limits: {cpu: "2", memory: 512Mi}

# More files for the gateway, such as certificates: a list as in a Pod.
volumes: []
volumeMounts: []

# Pods that may read metrics from the admin port. They also need the token.
metricsFrom:
  namespace: monitoring
  podLabels: {app.kubernetes.io/name: prometheus}

# Networks of the ingress controller, which may set X-Forwarded-For.
trustedProxies: []

# The configuration of the gateway. docs/reference/configuration.md lists all keys. The chart sets what its pods need, such as ports and the
# address of Redis; you can add other keys, for example redis: {username: gateway, tls: {enabled: true}}. Running nodes reload a
# change, except for server, admin, redis, cluster, log and otel, which replaces the pods.
config:
  jwt: {secret: "${JWT_SECRET}", issuer: api-gateway}
  global_rate_limit: {rps: 1000, burst: 1200, key_by: global}
  routes:
    - path: /api/status
      respond: {status: 200, body: '{"status": "up"}', headers: {Content-Type: application/json}}
      rate_limit: {rps: 10, key_by: ip}

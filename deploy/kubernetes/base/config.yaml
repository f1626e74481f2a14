# The configuration of every pod. Running pods reload it. Changes of server, admin, redis, cluster, otel and log
# need a rolling restart. docs/reference/configuration.md lists all keys. Validate it first: gateway check config.yaml

server:
  host: "0.0.0.0"
  port: 8080
  drain_delay_ms: 2000             # included in drain_timeout_ms
  drain_timeout_ms: 130000         # 5 s more than drain_delay_ms and the longest request
  trusted_proxies: ["${TRUSTED_PROXIES:-}"]   # networks of the ingress controller
  builtin: {metrics: admin, docs: off, openapi: off}

admin:
  host: "0.0.0.0"                  # policies.yaml restricts the access
  port: 9901
  token: "${ADMIN_TOKEN}"

redis:
  addrs: ["${REDIS_ADDR:-}"]
  password: "${REDIS_PASSWORD:-}"
  fallback: {min_members: 3}       # the minimum number of replicas

cluster:
  bind: "0.0.0.0:7946"
  advertise: "${CLUSTER_ADVERTISE}"
  join: ["gateway-gossip:7946"]
  secret_key: ["${CLUSTER_SECRET_KEY}", "${CLUSTER_SECRET_KEY_OTHER:-}"]  # the second one is for key rotation

log: {skip_probes: true}

otel:
  endpoint: "${OTEL_ENDPOINT:-}"

jwt:
  secret: "${JWT_SECRET}"
  issuer: "api-gateway"

global_rate_limit: {rps: 1000, burst: 1200, key_by: "global"}

routes:
  - path: "/api/users/*"
    upstream: "http://users-service:8080"
    methods: ["GET", "POST", "PUT", "DELETE"]
    strip_prefix: "/api/users"
    auth_required: true
    rate_limit: {rps: 100, burst: 150, key_by: "user"}
    timeout_ms: 5000
    retry: {attempts: 3, backoff_ms: 100}

  - path: "/api/public/*"
    upstream: "http://public-service:8080"
    methods: ["GET"]
    auth_required: false
    rate_limit: {rps: 200, burst: 250, key_by: "ip"}
    timeout_ms: 3000

# A configuration to start from. docs/reference/configuration.md lists all keys. The gateway reloads this file when it
# changes, and keeps the old configuration if the new one is invalid. To validate it: gateway check config.yaml
# ${NAME:-default} reads an environment variable. The defaults suit a single machine; Docker Compose sets its own values,
# and passes yours on if .env has the line GATEWAY_ENV_FILE=.env.

routes:
  - path: "/api/users/*"                                 # /api/users and everything below
    upstream: "${USERS_UPSTREAM:-http://127.0.0.1:9001}"
    methods: ["GET", "POST", "PUT", "DELETE"]
    strip_prefix: "/api/users"
    auth_required: true
    rate_limit: {rps: 100, burst: 150, key_by: "user"}   # global | user | ip
    timeout_ms: 5000
    retry: {attempts: 3, backoff_ms: 100}

  - path: "/api/public/*"
    upstream: "${PUBLIC_UPSTREAM:-http://127.0.0.1:9002}"
    methods: ["GET"]
    auth_required: false
    rate_limit: {rps: 200, burst: 250, key_by: "ip"}
    timeout_ms: 3000

global_rate_limit: {rps: 1000, burst: 1200, key_by: "global"}

jwt:
  secret: ["${JWT_SECRET:-change-me-in-production}", "${JWT_SECOND_SECRET:-}"]   # the second one is for rotation
  issuer: "api-gateway"

# The sections below belong to this node. Most changes to them need a restart.

server:
  host: "${GATEWAY_HOST:-0.0.0.0}"
  port: ${PORT:-8080}
  trusted_proxies: ["${TRUSTED_PROXIES:-}"]              # load balancers that may send X-Forwarded-For
  drain_delay_ms: ${DRAIN_DELAY_MS:-2000}                # at shutdown, /ready fails for this long before the port closes
admin:
  host: "${ADMIN_HOST:-127.0.0.1}"
  port: ${ADMIN_PORT:-9901}
  allowed_hosts: ["${ADMIN_HOSTS:-}"]                    # DNS names under which browsers open the cluster page
  token: "${ADMIN_TOKEN:-}"                              # empty: read-only, and only on loopback
redis:
  addrs: ["${REDIS_ADDR:-}"]                             # empty: rate limits are counted in memory
  password: "${REDIS_PASSWORD:-}"
  timeout_ms: 50                                         # if Redis takes longer, local limits decide
  min_nodes: "${MIN_NODES:-1}"                           # without Redis, limits are divided by at least this many nodes
cluster:
  bind: "${CLUSTER_BIND:-}"                              # empty: a single node
  join: ["${CLUSTER_JOIN:-}"]
  secret_key: "${CLUSTER_SECRET_KEY:-}"
log: {level: "${LOG_LEVEL:-info}", access: "${LOG_ACCESS:-all}", skip_probes: true}
otel: {endpoint: "${OTEL_ENDPOINT:-}", sample_ratio: "${OTEL_SAMPLE_RATIO:-}"}

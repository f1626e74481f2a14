# A configuration to start from. docs/reference/configuration.md lists all keys. The gateway reloads this file when it
# changes, and keeps the old configuration if the new one is invalid. To validate it: gateway check FILE
# ${NAME:-default} reads an environment variable. The defaults suit a single machine; Docker Compose sets its own values,
# and passes yours on if .env has the line GATEWAY_ENV_FILE=.env.
# deploy/production.sh copies config.yaml to config.production.yaml, and Docker Compose then reads only that copy.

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

log: {skip_probes: true}

# Ports, Redis, the cluster, trusted proxies and the admin token come from environment variables, which Docker Compose
# sets: see docs/reference/configuration.md. Without them, this is a single node on port 8080.

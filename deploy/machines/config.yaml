# /etc/gateway/config.yaml, the same on all three machines. The variables come from /etc/gateway.env.

server:
  host: "${ADDRESS}"
  port: 8080
  trusted_proxies: ["10.0.0.11", "10.0.0.12", "10.0.0.13"]   # HAProxy
  drain_delay_ms: 2000             # HAProxy needs one second to notice that /ready fails
  builtin: {metrics: admin, docs: admin, openapi: admin}

admin:
  host: "${ADDRESS}"
  port: 9901
  token: "${ADMIN_TOKEN}"
  tokens:
    - {name: prometheus, hash: "${PROMETHEUS_TOKEN_HASH}", role: viewer}

cluster:
  bind: "${ADDRESS}:7946"
  advertise: "${ADDRESS}:7946"     # differs from bind only behind NAT, or if bind is 0.0.0.0
  join: ["10.0.0.11:7946", "10.0.0.12:7946", "10.0.0.13:7946"]
  secret_key: "${CLUSTER_SECRET_KEY}"

redis:
  mode: sentinel                   # addrs are the sentinels, which know the current master
  addrs: ["10.0.0.11:26379", "10.0.0.12:26379", "10.0.0.13:26379"]
  master_name: main
  username: gateway
  password: "${REDIS_PASSWORD}"
  sentinel_username: gateway
  sentinel_password: "${REDIS_PASSWORD}"
  timeout_ms: 50
  min_nodes: 3

log: {skip_probes: true}

jwt: {secret: "${JWT_SECRET}", issuer: "api-gateway"}

plans:
  default: [{name: daily, quota: 10000, per: day}]

routes:
  - path: "/api/*"
    upstream: "http://10.0.0.30:9000"
    auth_required: true
    rate_limit: {rps: 100, key_by: user}

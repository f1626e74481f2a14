# config.yaml without limits, for PROFILE=throughput of the load test. Authentication, retries, circuit
# breakers, traces and the access log of errors are on.
server: {host: "127.0.0.1", port: 8080, max_connections_per_client: unlimited}
log: {access: errors}
jwt: {secret: "${JWT_SECRET:-change-me-in-production}"}
routes:
  - path: "/api/users/*"
    upstream: "${USERS_UPSTREAM:-http://127.0.0.1:9001}"
    strip_prefix: "/api/users"
    auth_required: true
    timeout_ms: 5000
    retry: {attempts: 3}
  - path: "/api/public/*"
    upstream: "${PUBLIC_UPSTREAM:-http://127.0.0.1:9002}"
    methods: ["GET"]
    strip_prefix: "/api/public"
    timeout_ms: 3000

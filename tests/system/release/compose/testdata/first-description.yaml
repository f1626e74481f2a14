server: {host: "0.0.0.0", port: 8080, read_timeout_ms: 5000, write_timeout_ms: 5000}
jwt: {secret: "your-secret-key-change-in-production", issuer: "api-gateway"}
otel: {endpoint: "jaeger:4318", service_name: "api-gateway"}
global_rate_limit: {rps: 1000, burst: 1200, key_by: "global"}   # optional
routes:
  - path: "/api/users/*"            # matches /api/users, /api/users/ and everything below
    upstream: "http://users-service:8080"
    methods: ["GET", "POST", "PUT", "DELETE"]
    strip_prefix: "/api/users"
    auth_required: true
    rate_limit: {rps: 100, burst: 150, key_by: "user"}          # global | user | ip
    timeout_ms: 5000
    retry: {attempts: 3, backoff_ms: 100}                         # exponential
  - path: "/api/public/*"
    upstream: "http://public-service:8080"
    methods: ["GET"]
    auth_required: false
    rate_limit: {rps: 200, burst: 250, key_by: "ip"}
    timeout_ms: 3000

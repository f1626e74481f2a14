# Configuration of the gateway. It contains every key, with its default or an example. docs/configuration.md
# explains them. The gateway reloads this file when it changes. If it is invalid, the gateway keeps the
# current configuration. Validate it first: gateway -check config.yaml
#
# ${NAME} and ${NAME:-default} are replaced by environment variables; $${ is a literal ${.
#
# The file works without changes on a single machine, with bin/echo on the ports 9001 and 9002 as upstreams,
# and with Docker Compose, which sets the variables.

# --- Settings of this node. They can differ between nodes. Changes need a restart, except for
# --- trusted_proxies, proxy_protocol, ipv6_prefix, max_in_flight*, drain_*, secret_key, and who may use the admin port.

server:
  host: "${GATEWAY_HOST:-0.0.0.0}"
  port: ${PORT:-8080}              # 0 selects a free port
  read_timeout_ms: 5000            # for the request headers, and for each pause in the body
  write_timeout_ms: 5000           # in which a client must receive a part of its response
  idle_timeout_ms: 75000           # keep-alive; longer than that of the load balancer
  drain_delay_ms: ${DRAIN_DELAY_MS:-2000}      # during shutdown, /ready fails for this time before the port closes
  drain_timeout_ms: ${DRAIN_TIMEOUT_MS:-130000} # drain_delay_ms, the longest request and 5 s
  body_limit_bytes: 4194304        # larger bodies get a 413
  header_limit_bytes: 16384        # larger headers get a 431
  max_in_flight: 10000             # concurrent requests; further ones get a 503. 0: no limit
  max_in_flight_per_client: 0      # of one IP address; further ones get a 429. 0: a quarter of max_in_flight, but at most
                                   # (file descriptors - 1024) / 8, also if max_in_flight is 0
  max_buffered_bytes: 268435456    # memory for bodies that middleware reads
  cache_bytes: 268435456           # memory for responses that routes with a cache store. 0: no cache
  max_connections_per_client: 1024 # per IP address, except for trusted proxies. 0: no limit
  # Proxies whose X-Forwarded-For header is used: networks or addresses. The variable can have several, separated by commas.
  trusted_proxies: ["${TRUSTED_PROXIES:-}"]
  proxy_protocol: false            # true: trusted proxies send the client's address before each connection
  ipv6_prefix: 64                  # IPv6 addresses with the same prefix count as one client
  # Certificate and key (PEM). Renewed files are loaded automatically. Empty: plain HTTP.
  tls:
    cert_file: "${TLS_CERT_FILE:-}"
    key_file: "${TLS_KEY_FILE:-}"
    certificates: []               # more of them, e.g. {cert_file: "b.crt", key_file: "b.key"}; the host name selects one
    # Certificates from Let's Encrypt, or another server that speaks ACME. The nodes share them through Redis.
    acme:
      domains: []                  # e.g. ["api.example.com"]
      email: ""                    # for notices of the authority
      directory_url: ""            # of the ACME server; empty: Let's Encrypt
      ca_file: ""                  # verifies the ACME server; empty: root certificates of the machine
      http_address: ""             # e.g. "0.0.0.0:80": also answer challenges over HTTP, and redirect the rest to https
    client_ca_file: ""             # accept client certificates that these authorities have signed
  # Where the built-in endpoints are served: data (this port), admin or off.
  builtin: {health: data, ready: data, metrics: data, docs: data, openapi: data}

admin:
  host: "${ADMIN_HOST:-127.0.0.1}"
  port: ${ADMIN_PORT:-9901}        # 0 selects a free port
  hosts: ["${ADMIN_HOSTS:-}"]      # allowed Host headers, besides IP addresses, localhost and host
  token: "${ADMIN_TOKEN:-}"        # has the role admin. Without it and tokens: loopback only and read-only
  # Named administrators with the role viewer, operator or admin. Create one with gateway -new-admin NAME -role ROLE.
  tokens: []                       # e.g. [{name: "ann", hash: "sha256:…", role: operator}]
  user_header: ""                  # in which a single sign-on proxy names a person, e.g. X-Forwarded-Email
  trusted_proxies: []              # may send that header, and X-Forwarded-For

redis:
  addrs: ["${REDIS_ADDR:-}"]       # host:port; empty: each node has its own buckets
  mode: standalone                 # standalone | sentinel (addrs are sentinels) | cluster (addrs are some nodes)
  master_name: ""                  # for sentinels
  sentinel_username: ""
  sentinel_password: "${REDIS_SENTINEL_PASSWORD:-}"
  tls: {enabled: false, ca_file: "", cert_file: "", key_file: "", server_name: ""}
  username: "${REDIS_USERNAME:-}"
  password: "${REDIS_PASSWORD:-}"
  db: 0
  timeout_ms: 50                   # for a rate limit check; after it, local limits decide
  key_prefix: "${REDIS_KEY_PREFIX:-}"  # empty: cluster.label
  fallback:
    min_members: ${MIN_MEMBERS:-1} # without Redis, limits are divided by at least this number of nodes

cluster:
  bind: "${CLUSTER_BIND:-}"        # ip:port for gossip; empty: a single node
  advertise: "${CLUSTER_ADVERTISE:-}"  # ip:port that other nodes use; empty: detected
  join: ["${CLUSTER_JOIN:-}"]      # host:port of other nodes; a name can have many addresses
  # Required if bind is not loopback, and to keep revoked tokens in Redis. The same on every node. To change it without a
  # restart, set it to ["old", "new"] on all nodes, then to ["new", "old"], then to "new".
  secret_key: "${CLUSTER_SECRET_KEY:-}"
  label: "${CLUSTER_LABEL:-gateway}"

log:
  level: "${LOG_LEVEL:-info}"      # debug | info | warn | error
  access: "${LOG_ACCESS:-all}"     # all | errors (4xx, 5xx) | off
  access_sample: ${LOG_ACCESS_SAMPLE:-1}   # share of successful requests that are logged
  skip_probes: true                # no lines for successful health checks and scrapes; the default is false

otel:
  endpoint: "${OTEL_ENDPOINT:-}"   # OTLP/HTTP collector, e.g. jaeger:4318; empty: no traces
  service_name: "api-gateway"
  sample_ratio: ${OTEL_SAMPLE_RATIO:-0.01}

# --- Settings of the cluster. They should be the same on all nodes. /cluster on the admin port shows
# --- which configuration each node runs.

# Tokens of clients. With several issuers, this is a list of such sections. The issuer in a token selects one.
jwt:
  name: ""                         # for the key issuers of routes; only needed in a list
  # Key for the HS algorithms. Change it: with GATEWAY_ENV=production, the gateway rejects this one.
  # Tokens with any secret of the list are accepted, so you can change it without rejected users. -token signs with the first.
  secret: ["${JWT_SECRET:-change-me-in-production}", "${JWT_SECOND_SECRET:-}"]
  # Keys for the other algorithms: a PEM file, in which a line "kid: NAME" above a key sets its ID, or a
  # JWKS URL. Changes are loaded automatically.
  public_key_file: ""
  jwks_url: ""
  issuer: "api-gateway"
  audience: ""                     # empty: not checked
  algorithms: ["HS256"]            # HS, RS, PS, ES + 256, 384, 512; EdDSA
  leeway_s: 30                     # allowed clock difference for exp, nbf and iat
  user_claim: "sub"                # claim with the user name; azp or client_id if tokens have no sub
  forward_claims: {sub: "X-User-ID"}   # claims that upstreams receive as headers
  cookie: ""                       # name of a cookie that can contain the token
  forward_token: true              # false: upstreams do not receive the token

# Clients can send an API key in X-API-Key, or as a bearer token, instead of a JWT. Create one with gateway -new-key NAME. The keys can also be in
# a file beside this one, which then replaces this section. gateway -add-key NAME adds one to a running cluster instead.
api_keys_file: ""
# This example is a placeholder: no key has this hash.
api_keys:
  - name: "example"                # the user is key:example
    hash: "sha256:0000000000000000000000000000000000000000000000000000000000000000"
    scope: "orders:read"           # scopes, as in a token
    claims: {tenant: "acme"}       # claims, as in a token

# A service that decides about requests, such as oauth2-proxy, Authelia or Anubis. A route can have one of its own.
forward_auth:
  url: "off"                       # e.g. "http://oauth2-proxy:4180/"
  timeout_ms: 1000                 # for the whole answer; afterwards the request is denied
  request_headers: ["Accept", "Authorization", "Cookie", "User-Agent"]   # that the service receives, besides X-Forwarded-* and verified claims
  response_headers: []             # of its answer that upstreams receive; clients cannot send them
  user_header: ""                  # of its answer, with the user for limits and logs
  claims: {}                       # of the user, and the headers of the answer with them, e.g. {plan: "X-Plan"}
  cache_ms: 0                      # how long an answer is used again; 0: ask about each request
  stale_ms: 0                      # how much longer it is used while the service does not respond

cors:
  allow_origins: []                # "*" or scheme://host[:port]; empty: CORS is off
  allow_methods: ["GET", "POST", "PUT", "PATCH", "DELETE", "HEAD", "OPTIONS"]
  allow_headers: ["Authorization", "Content-Type", "X-Request-ID"]
  expose_headers: []
  allow_credentials: false
  max_age_s: 600

# An optional limit for all requests in the whole cluster.
global_rate_limit: {rps: 1000, burst: 1200, key_by: "global"}

# Limits of each user for all routes together. The claim "plan" of a token or API key selects one of these lists.
# Without plans, only the limits of the routes hold.
plans:
  default: [{name: "daily", quota: 1000000, per: "day"}]   # for users without a plan, or with one that is not listed
  pro: [{name: "monthly", quota: 100000000, per: "month"}]

routes:
  - path: "/api/users/*"           # /api/users and everything below; parameters: /a/:id/* or /a/*/b
    hosts: []                      # e.g. ["api.example.com", "*.example.com"]; empty: all
    headers: {}                    # e.g. {X-Beta: "1"}: replace the same route without headers for these requests
    upstream: "${USERS_UPSTREAM:-http://127.0.0.1:9001}"
    methods: ["GET", "POST", "PUT", "DELETE"]   # empty: all except TRACE and CONNECT; GET includes HEAD
    strip_prefix: "/api/users"
    rewrite: ""                    # or a template with parameters of path, e.g. "/v2/people/*"
    preserve_host: false           # true: forward the Host header of the client
    translate_destination: true    # WebDAV's Destination gets the address of the upstream; false for Radicale
    auth_required: true
    allow: []                      # client networks; empty: all
    deny: []                       # client networks; wins over allow
    middleware: []                 # names of your own middleware, in the order in which it runs; see docs/middleware.md
    rate_limit: {rps: 100, burst: 150, key_by: "user"}   # global | user | ip; burst defaults to rps
    timeout_ms: 5000               # including retries, but not the time to stream a body
    idle_timeout_ms: 300000        # longest pause in a streamed body or a WebSocket
    stream: false                  # true: stream all request bodies, also small and slow ones
    max_in_flight: 0               # concurrent requests on this route; further ones get a 503. 0: no limit
    allow_ambiguous_path: false    # true: forward paths such as /a;b/c although some servers read them as another route's
    max_body_bytes: 0              # larger bodies get a 413. 0: server.body_limit_bytes; or unlimited
    retry:
      attempts: 3                  # tries after the first one
      backoff_ms: 100              # exponential, with jitter
      try_timeout_ms: 0            # 0: half of the remaining time while another address is available
      methods: ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"] # can be sent twice
      statuses: [502, 503, 504]
      budget_ratio: 0.2            # retries per request, so that they do not overload a failing upstream
    # For https upstreams: root certificates, client certificate, and the name in the upstream's certificate.
    upstream_tls: {ca_file: "", cert_file: "", key_file: "", server_name: ""}
    # Circuit breaker of each upstream address. It opens after this number of failures in a row, or if the
    # failure_ratio of the last window_ms is reached. 0: off.
    breaker: {failures: 5, failure_ratio: 0, window_ms: 10000, open_ms: 5000}
    request_headers: {set: {}, add: {}, remove: []}    # e.g. set: {X-Tenant: "blue"}
    response_headers: {set: {}, add: {}, remove: []}

  - path: "/api/orders/*"
    upstream: "${USERS_UPSTREAM:-http://127.0.0.1:9001}"
    auth_required: true
    issuers: []                    # accepted entries of jwt, api_keys, client_certificates; empty: all. Others get a 403.
    # Required scopes and claims; other users get a 403.
    require: {scope: "orders:read", claims: {tenant: "acme"}}
    rate_limit:
      - {key_by: "user", concurrency: 100}           # requests of a user in progress at the same time
      - key_by: ["claim:tenant", "header:X-Tool"]    # each combination has a bucket of its own
        quota: 1000000             # tokens in each calendar day, week or month
        per: "month"
        time_zone: "Europe/Berlin" # where the month begins; empty: UTC
        cost: 10                   # is reserved until the response contains the real cost
        cost_from: "json:usage.total_tokens"   # json:PATH | header:NAME | bytes | ms | status:CODES; empty: always cost

  - path: "/api/account/*"         # a login service decides about these requests; make run has one
    upstream: "${USERS_UPSTREAM:-http://127.0.0.1:9001}"
    forward_auth: {url: "${LOGIN_UPSTREAM:-http://127.0.0.1:9003}/check", response_headers: ["X-User"], user_header: "X-User"}
    rate_limit: {rps: 10, key_by: "user"}

  - path: "/login"
    upstream: "${LOGIN_UPSTREAM:-http://127.0.0.1:9003}"

  - path: "/echo.Echo/*"           # gRPC: h2c:// is HTTP/2 in clear text, h2:// is HTTP/2 over TLS
    upstream: "${GRPC_UPSTREAM:-h2c://127.0.0.1:9001}"

  - path: "/api/status"            # the gateway responds itself
    respond:
      status: 200
      body: '{"status": "up"}'
      headers: {Content-Type: "application/json"}
      rate_limit_service: false    # true, without the others: respond to the rate limit API of Envoy

  - path: "/api/public/*"
    upstreams:                     # several upstreams; all addresses of a name are used
      # backup: true gets requests only while no other upstream of the route is available.
      - {url: "${PUBLIC_UPSTREAM:-http://127.0.0.1:9002}", weight: 1, backup: false}
    balance: p2c                   # p2c (the less loaded of two random ones) | round_robin | hash
    hash_by: "ip"                  # key for hash: ip | user | header:NAME
    connections: {max: 1024, max_per_client: 256, wait_ms: 100} # per address; how long a request waits for one
    health_check: {path: "/health", interval_ms: 5000, timeout_ms: 1000} # remove it to turn checks off
    methods: ["GET"]
    # Responses are stored as their Cache-Control says. After their lifetime, they replace errors for stale_if_error_s.
    # ttl_s is the lifetime of responses that have none; 0: they get none.
    cache: {ttl_s: 0, stale_if_error_s: 3600, max_body_bytes: 4194304, vary: []}
    auth_required: false
    auth_optional: false           # true: admit requests without credentials, reject invalid credentials
    cors:                          # replaces the global section for this route; empty: use the global one
    # One limit or a list. A request is charged to all of them or to none.
    rate_limit:
      - {rps: 200, burst: 250, key_by: "ip"}
      - key_by: "ip"               # global | user | ip | header:NAME | claim:NAME
        rate: 100000               # per second | minute | hour | day
        per: "hour"
        burst: 20000
        cost: 1                    # tokens that a request takes
        name: "public-hourly"      # limits with the same name share their buckets
        except: []                 # networks of clients without this limit, such as 10.0.0.0/8
        block_s: 0                 # with cost_from status:CODES: how long a caller is rejected after too many failures
        number_from: ""            # claim:NAME with the number of this user, instead of rate
        wait_ms: 0                 # how long a request waits in a queue instead of getting a 429
        strict: false              # true: check every request in Redis
        shadow: false              # true: only count what would be rejected
        on_redis_down: share       # share | closed | open
    timeout_ms: 3000

# The gateway reloads this file when it changes. To validate it: gateway check
# All keys: https://github.com/go-api-gateway-pro/gateway/blob/main/docs/reference/configuration.md
# API keys are stored for this file's path. Before you move it, read docs/operate/state.md#location in that repository.

routes:
  - path: "/hello"                        # the gateway responds by itself
    respond: {body: "Hello from the gateway\n"}
    rate_limit: {rps: 10, key_by: ip}

  - path: "/api/*"                        # /api and everything below
    upstream: "http://127.0.0.1:3000"     # your service
    strip_prefix: "/api"
    auth_required: true                   # a JWT from `gateway token`, or an API key from `gateway keys add`
    rate_limit: {rps: 100, burst: 150, key_by: user}

server:
  port: 8080                              # on all interfaces

# These secrets are random, and only in this file. Before you commit or share it, replace them with variables of the
# environment, such as "${JWT_SECRET}".
jwt:
  secret: NEW_JWT_SECRET
admin:                                    # the cluster page and the admin API, at http://127.0.0.1:9901/
  token: NEW_ADMIN_TOKEN

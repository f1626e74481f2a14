# The APIs of a Supabase project. Clients send a key in the header or parameter apikey, beside the token of their user.
# A variable is the SHA-256 of a key: printf %s "$KEY" | sha256sum
server:
  port: 443
  http_port: 80
  http_redirect: false
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
api_keys:
  - {name: anon, hash: "sha256:${ANON_KEY_HASH}"}
  - {name: service_role, hash: "sha256:${SERVICE_KEY_HASH}", scope: admin}
api_key_auth: {headers: [apikey], query: apikey, basic: true, forward: true}
cors:                               # supabase-js sends many headers of its own; "*" does not cover Authorization
  allow_origins: ["*"]
  allow_headers: [Authorization, "*"]
  expose_headers: ["*"]
error_pages: {json: '{"message": "{title}"}'}
defaults:
  auth_required: true
  issuers: [api_keys]
  compress: true
  rewrite: "?apikey="               # PostgREST would take the parameter for a filter
routes:
  - {name: auth, path: "/auth/v1/*", strip_prefix: /auth/v1, upstream: "http://gotrue:9999"}
  - name: links                     # in emails, and from identity providers
    path: ["/auth/v1/verify", "/auth/v1/callback", "/auth/v1/authorize"]
    strip_prefix: /auth/v1
    auth_required: false
    upstream: "http://gotrue:9999"
  - {name: rest, path: "/rest/v1/*", strip_prefix: /rest/v1, upstream: "http://postgrest:3000"}
  - name: graphql
    path: "/graphql/v1"
    rewrite: "/rpc/graphql?apikey="
    request_headers: {set: {Content-Profile: graphql_public}}
    upstream: "http://postgrest:3000"
  - name: metrics                   # Prometheus logs in as service_role, with the key as its password
    path: "/customer/v1/privileged/*"
    rewrite: "/privileged/*?apikey="
    require: {scope: admin}
    upstream: "http://admin:8085"

# Chatwoot: one application behind https. Its header api_access_token and its WebSockets need no setting.
server:
  port: 443
  http_port: 80
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults:
  response_headers: {set: {Strict-Transport-Security: "max-age=31536000; includeSubDomains"}}
routes:
  - {path: "/*", preserve_host: true, max_body_bytes: unlimited, upstream: "http://chatwoot:3000"}

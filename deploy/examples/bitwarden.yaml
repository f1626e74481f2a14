# Bitwarden in Kubernetes: one service for each prefix. Some of them expect their prefix, and some do not.
server:
  port: 443
  http_port: 80
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true, max_body_bytes: 524288000}
routes:
  - {path: "/*", upstream: "http://web:5000"}
  - {path: "/identity/*", upstream: "http://identity:5000"}
  - {path: "/sso/*", upstream: "http://sso:5000"}
  - {path: "/admin/*", upstream: "http://admin:5000"}
  - {path: "/api/*", strip_prefix: /api, upstream: "http://api:5000"}
  - {path: "/attachments/*", strip_prefix: /attachments, upstream: "http://attachments:5000"}
  - {path: "/events/*", strip_prefix: /events, upstream: "http://events:5000"}
  - {path: "/icons/*", strip_prefix: /icons, upstream: "http://icons:5000"}
  - {path: "/notifications/*", strip_prefix: /notifications, upstream: "http://notifications:5000"}
  - {path: "/scim/*", strip_prefix: /scim, upstream: "http://scim:5000"}

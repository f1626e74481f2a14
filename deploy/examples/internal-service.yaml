# A service in Kubernetes that only some networks may use, as at the UK's prison and probation service (HMPPS).
server:
  port: 443
  http_port: 80
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
routes:
  - {path: "/*", allow: ["${ALLOWED_NETWORKS}"], preserve_host: true, upstream: "http://service:80"}

# Synapse, the Matrix server, in Kubernetes. Its admin API has no route, so it is not public.
server:
  port: 443
  http_port: 80
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
routes:
  - name: synapse
    path: ["/_matrix/*", "/_synapse/client/*"]
    preserve_host: true
    max_body_bytes: 104857600
    upstream: "http://synapse:8008"

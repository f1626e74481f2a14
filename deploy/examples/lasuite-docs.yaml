# La Suite Docs: all editors of a document use the same server, and the backend signs requests to the object store.
# The backend must read the path of a file from X-Forwarded-Uri instead of X-Original-URL.
server:
  port: 443
  http_port: 80
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true}
routes:
  - {name: frontend, path: ["/*", "/docs/*"], upstream: "http://frontend:8080"}
  - {name: backend, path: ["/api/*", "/admin/*", "/static/*"], upstream: "http://backend:8000"}
  - name: collaboration
    path: "/collaboration/*"
    balance: hash
    hash_by: "query:room"
    upstream: "http://collaboration:4444"   # a headless Service, so that the gateway knows each pod
  - name: media
    path: "/media/*"
    forward_auth:
      url: "http://backend:8000/api/v1.0/documents/media-auth/"
      upstream_headers: [Authorization, X-Amz-Date, X-Amz-Content-SHA256]
    rewrite: "/docs-media/*"
    upstream_host: "minio:9000"
    upstream: "http://minio:9000"

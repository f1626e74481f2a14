# AppFlowy Cloud: the same routes on http and https, with body limits and timeouts by path.
server:
  port: 443
  http_port: 80
  http_redirect: false
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true}
routes:
  - {name: web, path: "/*", upstream: "http://web:80"}
  - {name: api, path: ["/api/*", "/ws/*"], upstream: "http://cloud:8000"}
  - {name: chat, path: "/api/chat/*", upstream: "http://cloud:8000", timeout_ms: 600000}
  - {name: import, path: "/api/import/*", upstream: "http://cloud:8000", max_body_bytes: 2147483648, timeout_ms: 600000}
  - {name: login, path: "/gotrue/*", strip_prefix: /gotrue, upstream: "http://gotrue:9999"}
  - name: console
    path: "/console/*"
    request_headers: {set: {X-Scheme: "{scheme}"}}
    upstream: "http://console:3000"
  - name: objects
    path: "/minio-api/*"
    strip_prefix: /minio-api
    upstream_host: "minio:9000"     # the signature of a URL covers the host
    max_body_bytes: unlimited
    upstream: "http://minio:9000"

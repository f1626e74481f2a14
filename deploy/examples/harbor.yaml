# Harbor: a container registry with uploads of any size, and a portal whose cookies need attributes.
server:
  port: 443
  http_port: 80
  tls: {cert_file: /etc/gateway/tls/cert.pem, key_file: /etc/gateway/tls/key.pem}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults:
  preserve_host: true
  max_body_bytes: unlimited
  response_headers:
    set:
      Strict-Transport-Security: "max-age=31536000; includeSubDomains"
      X-Frame-Options: DENY
      Content-Security-Policy: "frame-ancestors 'none'"
    cookies: [Secure]
routes:
  - {name: portal, path: "/*", response_headers: {cookies: [HttpOnly]}, upstream: "http://portal:8080"}
  - {name: core, path: ["/api/*", "/c/*", "/service/*"], upstream: "http://core:8080"}
  - {name: registry, path: "/v2/*", timeout_ms: 900000, upstream: "http://core:8080"}
  - {name: blocked, path: ["/v1/*", "/service/notifications/*"], respond: {status: 404}}

# Rybbit on one machine, with an automatic certificate and compression.
server:
  port: 443
  http_port: 80
  tls:
    acme: {domains: [analytics.example.com]}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true, compress: true}
routes:
  - {path: "/*", upstream: "http://client:3002"}
  - {path: "/api/*", upstream: "http://backend:3001"}

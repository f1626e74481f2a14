# Huly, behind a load balancer that terminates TLS. Its WebSockets have a JWT as their path.
server:
  port: 8080
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true, max_body_bytes: 104857600}
routes:
  - {path: "/*", upstream: "http://front:8080"}
  - {name: sessions, path: "/eyJ*/*", upstream: "http://transactor:3333"}
  - {path: "/_accounts/*", strip_prefix: /_accounts, upstream: "http://account:3000"}
  - {path: "/_collaborator/*", strip_prefix: /_collaborator, upstream: "http://collaborator:3078"}
  - {path: "/_rekoni/*", strip_prefix: /_rekoni, upstream: "http://rekoni:4004"}
  - {path: "/_stats/*", strip_prefix: /_stats, upstream: "http://stats:4900"}
  - {path: "/_transactor/*", strip_prefix: /_transactor, upstream: "http://transactor:3333"}

# Revolt on one machine, with an automatic certificate. Its services do not know their prefixes.
server:
  port: 443
  http_port: 80
  tls:
    acme: {domains: [chat.example.com]}
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true, prefix_redirects: true, max_body_bytes: 20971520}
routes:
  - {path: "/*", upstream: "http://web:5000"}
  - {path: "/api/*", strip_prefix: /api, upstream: "http://api:14702"}
  - {path: "/ws/*", strip_prefix: /ws, upstream: "http://events:14703"}
  - {path: "/autumn/*", strip_prefix: /autumn, upstream: "http://autumn:14704"}
  - {path: "/january/*", strip_prefix: /january, upstream: "http://january:14705"}
  - {path: "/gifbox/*", strip_prefix: /gifbox, upstream: "http://gifbox:14706"}

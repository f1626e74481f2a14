# Budibase, behind a load balancer that terminates TLS: redirects that keep the path, two limits, and an error page.
server:
  port: 10000
  builtin: {metrics: admin, docs: admin, openapi: admin}
error_pages:
  html: "<!doctype html><title>Budibase</title><h1>{title}</h1><p>Please try again. Request {request_id}</p>"
defaults:
  max_body_bytes: 52428800
  preserve_host: true
  compress: true
  response_headers: {set: {X-Frame-Options: SAMEORIGIN, X-Content-Type-Options: nosniff}}
routes:
  - {name: objects, path: "/*", upstream: "http://minio:9000"}
  - {name: apps, path: ["/", "/builder/*", "/app/*", "/app_*/*", "/socket/*"], upstream: "http://apps:4002"}
  - {path: "/builder/app/*", redirect: {to: "/builder/workspace/*", status: 301}}
  - name: api
    path: "/api/*"
    rate_limit: {name: api, key_by: ip, rps: 20, burst: 40}
    upstream: "http://apps:4002"
  - name: worker
    path: ["/api/global/*", "/api/system/*"]
    rate_limit: {name: api, key_by: ip, rps: 20, burst: 40}
    upstream: "http://worker:4003"
  - {name: webhooks, path: "/api/webhooks/*", rate_limit: {key_by: ip, rps: 10}, upstream: "http://apps:4002"}
  - name: signed
    path: "/files/signed/*"
    strip_prefix: /files/signed
    upstream_host: minio-service    # the host with which Budibase signs URLs
    upstream: "http://minio:9000"

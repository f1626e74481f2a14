# Lemmy: one URL is a page for browsers, and an ActivityPub document for other servers.
server:
  port: 8536
  builtin: {metrics: admin, docs: admin, openapi: admin}
defaults: {preserve_host: true, max_body_bytes: 20971520}
routes:
  - {name: pages, path: "/*", methods: [GET], trailing_slash: remove, upstream: "http://ui:1234"}
  - {name: activities, path: "/*", methods: [GET], headers: {Accept: "*activity+json*"}, upstream: "http://lemmy:8536"}
  - {name: linked-data, path: "/*", methods: [GET], headers: {Accept: "*ld+json*"}, upstream: "http://lemmy:8536"}
  - {name: inboxes, path: "/*", methods: [POST], upstream: "http://lemmy:8536"}
  - name: api
    path: ["/api/*", "/pictrs/*", "/feeds/*", "/nodeinfo/*", "/.well-known/*", "/version", "/sitemap.xml"]
    upstream: "http://lemmy:8536"

# The configuration for the public tests. UPSTREAM is the server of the tests.
server: {host: 127.0.0.1, port: 0}
admin: {port: 0}
routes:
  - path: "/*"
    upstream: "${UPSTREAM}"
    preserve_host: true
    cache: {stale_if_error_s: 3600}
    # The tests run in parallel, and many upstream responses are errors on purpose. No test must stop the others.
    breaker: {failures: 1000}
    connections: {max_per_client: 1000}

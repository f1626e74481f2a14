groups:
  - name: gateway.recorded
    rules:
      - record: route:http_requests:rate1m
        expr: sum by (route) (rate(http_requests_total{job="gateway"}[1m]))
      - record: route:http_errors:ratio1m
        expr: |
          sum by (route) (rate(http_requests_total{job="gateway", status="5xx"}[1m]))
            / (sum by (route) (rate(http_requests_total{job="gateway"}[1m])) > 0)
      - record: route:http_request_duration_seconds:p99_5m
        expr: |
          histogram_quantile(0.99, sum by (route, le)
            (rate(http_request_duration_seconds_bucket{job="gateway"}[5m])))

  - name: gateway.alerts
    rules:
      - alert: GatewayHighErrorRate
        expr: |
          sum(rate(http_requests_total{job="gateway", status="5xx"}[5m]))
            / (sum(rate(http_requests_total{job="gateway"}[5m])) > 1) > 0.01
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests fail with 5xx"
          description: More than 1 % of all requests in the last five minutes.

      # A client that leaves before timeout_ms counts as 4xx, so GatewayHighErrorRate misses a hanging backend. This is
      # only a warning, because two strangers can raise it on an idle route that is slow.
      - alert: GatewayClientsGiveUp
        expr: |
          60 * sum by (route) (rate(gateway_requests_given_up_total{job="gateway"}[1m])) >= 10
            unless 9 * sum by (route) (rate(http_requests_total{job="gateway", status=~"[123]xx"}[1m]))
              > sum by (route) (rate(gateway_requests_given_up_total{job="gateway"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "the clients of {{ $labels.route }} give up waiting, and hardly any is served"
          description: The command gateway status names the backend.

      - alert: GatewaySlow
        expr: |
          histogram_quantile(0.99, sum by (route, le)
            (rate(http_request_duration_seconds_bucket{job="gateway"}[5m]))) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "p99 latency of {{ $labels.route }} is {{ $value | humanizeDuration }}"
          description: The panels "Latency by backend" and "Limiter p99 by source" of the dashboard show which part is slow.

      - alert: GatewaysMissing
        expr: absent(up{job="gateway"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus finds no gateway
          description: All gateways are gone, or their scrape job is not named gateway.

      - alert: GatewayDown
        expr: up{job="gateway"} == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot be scraped"

      # The address of a crashed container disappears, so it cannot be scraped. Only the other nodes notice.
      - alert: GatewayFailed
        expr: max(gateway_cluster_nodes_lost - min_over_time(gateway_cluster_nodes_lost[5m])) > 0
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: a gateway stopped responding without leaving the cluster
          description: It crashed, was killed or is isolated. A gateway that shuts down gracefully leaves first.

      # One node that gets through shows that the load balancer works. A node without a result exports no series. The
      # labels tell clusters apart, as in GatewayPartitioned.
      - alert: GatewayLoadBalancerDown
        expr: max by (job, cluster, namespace, app_kubernetes_io_instance, address) (gateway_load_balancer_up) == 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "no node reaches a gateway through the load balancer at {{ $labels.address }}"
          description: Clients probably cannot connect either. The command gateway status names the cause.

      - alert: GatewayRedisLost
        expr: gateway_limiter_breaker_state > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses local limits, because Redis is slow or unavailable"
          description: Each node enforces its share of every limit. With uneven traffic, the cluster admits less than the limit. The reason field in the log says why.

      - alert: GatewayBreakerOpen
        expr: max by (backend) (gateway_breaker_state) >= 2
        for: 15s
        labels: {severity: warning}
        annotations:
          summary: "the circuit breaker of {{ $labels.backend }} is open"
          description: Open or half open on at least one node.

      - alert: GatewayBreakerSuspect
        expr: max by (backend) (gateway_breaker_state) == 1
        for: 1m
        labels: {severity: info}
        annotations:
          summary: "only one node reports {{ $labels.backend }} as failed"
          description: The connection from that node to the backend may be broken, or there is too little traffic to confirm the failure.

      - alert: GatewayRespondsFromCache
        expr: sum by (route) (rate(gateway_cache_stale_if_error_total[1m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the cache serves stale responses for {{ $labels.route }}, whose upstream is failing"
          description: Clients get stale responses, and errors for everything that is not cached.

      - alert: GatewayRetryBudgetSpent
        expr: sum by (upstream) (rate(gateway_upstream_retry_budget_exhausted_total[1m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the retry budget of {{ $labels.upstream }} is exhausted"
          description: Failed requests are no longer retried. See retry.budget_ratio.

      - alert: GatewayUpstreamUnhealthy
        expr: max by (backend) (gateway_upstream_healthy) == 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.backend }} fails the health checks of all nodes"

      - alert: GatewayOverloaded
        expr: rate(gateway_inflight_rejected_total[1m]) > 0
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests because it is at or near max_in_flight"

      - alert: GatewayConfigDrift
        expr: max(gateway_cluster_config_versions) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "the nodes run {{ $value }} different configurations"

      - alert: GatewayReloadFailed
        expr: gateway_config_last_reload_success == 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected its changed configuration and keeps the current one"

      # Separate nodes and equal halves agree on the size of the cluster, so compare it with the nodes that are scraped.
      # Clusters that share a Prometheus must differ in one of these labels. The last one is the Helm release.
      - alert: GatewayPartitioned
        expr: |
          min by (job, cluster, namespace, app_kubernetes_io_instance) (gateway_cluster_nodes)
            < count by (job, cluster, namespace, app_kubernetes_io_instance) (gateway_cluster_nodes)
          or min by (job, cluster, namespace, app_kubernetes_io_instance) (gateway_cluster_nodes)
            < max by (job, cluster, namespace, app_kubernetes_io_instance) (gateway_cluster_nodes)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: some nodes do not know each other
          description: Check cluster.join and the network between them. Without Redis, they can admit more than the limits.

      - alert: GatewayPeerRejected
        expr: sum by (instance, reason) (increase(gateway_cluster_rejected_total[5m])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects gossip ({{ $labels.reason }})"
          description: A node has a different key or label, or a key was changed in the wrong order.

      - alert: GatewayWeakSecret
        expr: gateway_weak_secret == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a weak jwt.secret, so anyone can create tokens"

      # Fires with 14 days or a sixth of the lifetime left, whichever is less: 14 days of 90, and one day of six.
      # Renewal through ACME is always due earlier, so by then it has failed.
      - alert: GatewayCertificateExpires
        expr: |
          gateway_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          unless gateway_certificate_expiry_timestamp_seconds - time()
            > (gateway_certificate_expiry_timestamp_seconds - gateway_certificate_not_before_timestamp_seconds) / 6
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.domain }} on {{ $labels.instance }} expires soon or is missing"

      - alert: GatewayTelemetryDropped
        expr: rate(gateway_trace_spans_dropped_total[5m]) > 0 or rate(gateway_log_dropped_total[5m]) > 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} drops spans or log lines"

# Run with `promtool test rules rules_test.yml`. Each alert has a case in which it fires and one in which it does not.
rule_files: [rules.yml]
evaluation_interval: 15s
tests:
  - name: GatewayHighErrorRate fires
    interval: 15s
    input_series:
      - {series: 'http_requests_total{job="gateway", status="5xx"}', values: '0+3x60'}
      - {series: 'http_requests_total{job="gateway", status="2xx"}', values: '0+97x60'}
    alert_rule_test:
      - eval_time: 8m
        alertname: GatewayHighErrorRate
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "3% of requests fail with 5xx"
              description: "More than 1 % of all requests in the last five minutes."
  - name: GatewayHighErrorRate keeps quiet
    interval: 15s
    input_series:
      - {series: 'http_requests_total{job="gateway", status="5xx"}', values: '0+1x60'}
      - {series: 'http_requests_total{job="gateway", status="2xx"}', values: '0+199x60'}
    alert_rule_test:
      - {eval_time: 8m, alertname: GatewayHighErrorRate, exp_alerts: []}
  - name: GatewayClientsGiveUp fires
    interval: 15s
    input_series:
      - {series: 'gateway_requests_given_up_total{job="gateway", route="/a"}', values: '0+95x60'}
      - {series: 'http_requests_total{job="gateway", route="/a", status="2xx"}', values: '0+5x60'}
    alert_rule_test:
      - eval_time: 4m
        alertname: GatewayClientsGiveUp
        exp_alerts:
          - exp_labels: {severity: "warning", route: "/a"}
            exp_annotations:
              summary: "the clients of /a give up waiting, and hardly any is served"
              description: The command gateway status names the backend.
  - name: GatewayClientsGiveUp fires if nobody has ever been served
    interval: 15s
    input_series:
      - {series: 'gateway_requests_given_up_total{job="gateway", route="/a"}', values: '0+5x60'}
    alert_rule_test:
      - eval_time: 4m
        alertname: GatewayClientsGiveUp
        exp_alerts:
          - exp_labels: {severity: "warning", route: "/a"}
            exp_annotations:
              summary: "the clients of /a give up waiting, and hardly any is served"
              description: The command gateway status names the backend.
  - name: GatewayClientsGiveUp keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_requests_given_up_total{job="gateway", route="/a"}', values: '0+80x60'}
      - {series: 'http_requests_total{job="gateway", route="/a", status="2xx"}', values: '0+20x60'}
    alert_rule_test:
      - {eval_time: 8m, alertname: GatewayClientsGiveUp, exp_alerts: []}
  - name: GatewayClientsGiveUp keeps quiet about a few clients
    interval: 15s
    input_series:
      - {series: 'gateway_requests_given_up_total{job="gateway", route="/a"}', values: '0+2x60'}
    alert_rule_test:
      - {eval_time: 8m, alertname: GatewayClientsGiveUp, exp_alerts: []}
  - name: GatewaySlow fires
    interval: 15s
    input_series:
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="1"}', values: '0+0x60'}
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="2.5"}', values: '0+100x60'}
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - eval_time: 12m
        alertname: GatewaySlow
        exp_alerts:
          - exp_labels: {severity: "warning", route: "/a"}
            exp_annotations:
              summary: "p99 latency of /a is 2.485s"
              description: 'The panels "Latency by backend" and "Limiter p99 by source" of the dashboard show which part is slow.'
  - name: GatewaySlow keeps quiet
    interval: 15s
    input_series:
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="1"}', values: '0+100x60'}
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="2.5"}', values: '0+100x60'}
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="+Inf"}', values: '0+100x60'}
    alert_rule_test:
      - {eval_time: 12m, alertname: GatewaySlow, exp_alerts: []}
  - name: GatewaysMissing fires
    interval: 15s
    input_series:
      - {series: 'up{job="other", instance="b"}', values: '1x8'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewaysMissing
        exp_alerts:
          - exp_labels: {severity: "critical", job: "gateway"}
            exp_annotations:
              summary: "Prometheus finds no gateway"
              description: "All gateways are gone, or their scrape job is not named gateway."
  - name: GatewaysMissing keeps quiet
    interval: 15s
    input_series:
      - {series: 'up{job="gateway", instance="a"}', values: '0x8'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewaysMissing, exp_alerts: []}
  - name: GatewayDown fires
    interval: 15s
    input_series:
      - {series: 'up{job="gateway", instance="a"}', values: '0x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: GatewayDown
        exp_alerts:
          - exp_labels: {severity: "critical", job: "gateway", instance: "a"}
            exp_annotations:
              summary: "a cannot be scraped"
  - name: GatewayDown keeps quiet
    interval: 15s
    input_series:
      - {series: 'up{job="gateway", instance="a"}', values: '1x8'}
      - {series: 'up{job="other", instance="b"}', values: '0x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: GatewayDown, exp_alerts: []}
  - name: GatewayFailed fires
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes_lost{instance="a"}', values: '0x8 1x40'}
      - {series: 'gateway_cluster_nodes_lost{instance="b"}', values: '0x48'}
    alert_rule_test:
      - eval_time: 3m
        alertname: GatewayFailed
        exp_alerts:
          - exp_labels: {severity: "critical"}
            exp_annotations:
              summary: "a gateway stopped responding without leaving the cluster"
              description: "It crashed, was killed or is isolated. A gateway that shuts down gracefully leaves first."
  - name: GatewayFailed keeps quiet while the cluster shrinks
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes_lost{instance="a"}', values: '1x40'}
      - {series: 'gateway_cluster_nodes{instance="a"}', values: '5x8 3x40'}
    alert_rule_test:
      - {eval_time: 3m, alertname: GatewayFailed, exp_alerts: []}
  - name: GatewayLoadBalancerDown fires
    interval: 15s
    input_series:
      - {series: 'gateway_load_balancer_up{instance="a", address="nginx:8080"}', values: '1x3 0x20'}
      - {series: 'gateway_load_balancer_up{instance="b", address="nginx:8080"}', values: '1x3 0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayLoadBalancerDown
        exp_alerts:
          - exp_labels: {severity: "critical", address: "nginx:8080"}
            exp_annotations:
              summary: "no node reaches a gateway through the load balancer at nginx:8080"
              description: Clients probably cannot connect either. The command gateway status names the cause.
  - name: GatewayLoadBalancerDown fires although another cluster gets through
    interval: 15s
    input_series:
      - {series: 'gateway_load_balancer_up{cluster="x", instance="a", address="nginx:8080"}', values: '0x20'}
      - {series: 'gateway_load_balancer_up{cluster="y", instance="b", address="nginx:8080"}', values: '1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayLoadBalancerDown
        exp_alerts:
          - exp_labels: {severity: "critical", cluster: "x", address: "nginx:8080"}
            exp_annotations:
              summary: "no node reaches a gateway through the load balancer at nginx:8080"
              description: Clients probably cannot connect either. The command gateway status names the cause.
  - name: GatewayLoadBalancerDown keeps quiet while one node gets through
    interval: 15s
    input_series:
      - {series: 'gateway_load_balancer_up{instance="a", address="nginx:8080"}', values: '0x20'}
      - {series: 'gateway_load_balancer_up{instance="b", address="nginx:8080"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayLoadBalancerDown, exp_alerts: []}
  - name: GatewayLoadBalancerDown keeps quiet during a restart of the load balancer
    interval: 15s
    input_series:
      - {series: 'gateway_load_balancer_up{instance="a", address="nginx:8080"}', values: '1x3 0 0 1x20'}
    alert_rule_test:
      - {eval_time: 75s, alertname: GatewayLoadBalancerDown, exp_alerts: []}
  - name: GatewayRedisLost fires
    interval: 15s
    input_series:
      - {series: 'gateway_limiter_breaker_state{instance="a"}', values: '2x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: GatewayRedisLost
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a"}
            exp_annotations:
              summary: "a uses local limits, because Redis is slow or unavailable"
              description: "Each node enforces its share of every limit. With uneven traffic, the cluster admits less than the limit. The reason field in the log says why."
  - name: GatewayRedisLost keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_limiter_breaker_state{instance="a"}', values: '0x8'}
      - {series: 'gateway_limiter_mode{instance="a", mode="local"}', values: '1x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: GatewayRedisLost, exp_alerts: []}
  - name: GatewayBreakerOpen fires
    interval: 15s
    input_series:
      - {series: 'gateway_breaker_state{instance="a", backend="x:80"}', values: '3 2 3 2 3 2 3 2'}
      - {series: 'gateway_breaker_state{instance="b", backend="x:80"}', values: '0x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: GatewayBreakerOpen
        exp_alerts:
          - exp_labels: {severity: "warning", backend: "x:80"}
            exp_annotations:
              summary: "the circuit breaker of x:80 is open"
              description: "Open or half open on at least one node."
  - name: GatewayBreakerOpen keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_breaker_state{instance="a", backend="x:80"}', values: '1x8'}
      - {series: 'gateway_breaker_state{instance="b", backend="x:80"}', values: '0x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: GatewayBreakerOpen, exp_alerts: []}
  - name: GatewayBreakerSuspect fires
    interval: 15s
    input_series:
      - {series: 'gateway_breaker_state{instance="a", backend="x:80"}', values: '1x20'}
      - {series: 'gateway_breaker_state{instance="b", backend="x:80"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayBreakerSuspect
        exp_alerts:
          - exp_labels: {severity: "info", backend: "x:80"}
            exp_annotations:
              summary: "only one node reports x:80 as failed"
              description: "The connection from that node to the backend may be broken, or there is too little traffic to confirm the failure."
  - name: GatewayBreakerSuspect keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_breaker_state{instance="a", backend="x:80"}', values: '1x20'}
      - {series: 'gateway_breaker_state{instance="b", backend="x:80"}', values: '3x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayBreakerSuspect, exp_alerts: []}
  - name: GatewayRespondsFromCache fires
    interval: 15s
    input_series:
      - {series: 'gateway_cache_stale_if_error_total{instance="a", route="/a"}', values: '0x40'}
      - {series: 'gateway_cache_stale_if_error_total{instance="b", route="/a"}', values: '0+1x40'}
    alert_rule_test:
      - {eval_time: 4m, alertname: GatewayRespondsFromCache, exp_alerts: []}
      - eval_time: 8m
        alertname: GatewayRespondsFromCache
        exp_alerts:
          - exp_labels: {severity: "warning", route: "/a"}
            exp_annotations:
              summary: "the cache serves stale responses for /a, whose upstream is failing"
              description: "Clients get stale responses, and errors for everything that is not cached."
  - name: GatewayRespondsFromCache keeps quiet after a short failure, and while responses are only renewed
    interval: 15s
    input_series:
      - {series: 'gateway_cache_stale_if_error_total{instance="a", route="/a"}', values: '0+1x12 12x28'}
      - {series: 'gateway_cache_requests_total{instance="a", route="/a", result="stale"}', values: '0+1x40'}
    alert_rule_test:
      - {eval_time: 5m, alertname: GatewayRespondsFromCache, exp_alerts: []}
      - {eval_time: 8m, alertname: GatewayRespondsFromCache, exp_alerts: []}
  - name: GatewayRetryBudgetSpent fires
    interval: 15s
    input_series:
      - {series: 'gateway_upstream_retry_budget_exhausted_total{instance="a", upstream="x:80"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 3m
        alertname: GatewayRetryBudgetSpent
        exp_alerts:
          - exp_labels: {severity: "warning", upstream: "x:80"}
            exp_annotations:
              summary: "the retry budget of x:80 is exhausted"
              description: "Failed requests are no longer retried. See retry.budget_ratio."
  - name: GatewayRetryBudgetSpent keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_upstream_retry_budget_exhausted_total{instance="a", upstream="x:80"}', values: '7x20'}
    alert_rule_test:
      - {eval_time: 3m, alertname: GatewayRetryBudgetSpent, exp_alerts: []}
  - name: GatewayUpstreamUnhealthy fires
    interval: 15s
    input_series:
      - {series: 'gateway_upstream_healthy{instance="a", backend="x:80"}', values: '0x8'}
      - {series: 'gateway_upstream_healthy{instance="b", backend="x:80"}', values: '0x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: GatewayUpstreamUnhealthy
        exp_alerts:
          - exp_labels: {severity: "warning", backend: "x:80"}
            exp_annotations:
              summary: "x:80 fails the health checks of all nodes"
  - name: GatewayUpstreamUnhealthy keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_upstream_healthy{instance="a", backend="x:80"}', values: '0x8'}
      - {series: 'gateway_upstream_healthy{instance="b", backend="x:80"}', values: '1x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: GatewayUpstreamUnhealthy, exp_alerts: []}
  - name: GatewayOverloaded fires
    interval: 15s
    input_series:
      - {series: 'gateway_inflight_rejected_total{instance="a"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayOverloaded
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a"}
            exp_annotations:
              summary: "a rejects requests because it is at or near max_in_flight"
  - name: GatewayOverloaded keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_inflight_rejected_total{instance="a"}', values: '5x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayOverloaded, exp_alerts: []}
  - name: GatewayConfigDrift fires
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_config_versions{instance="a"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayConfigDrift
        exp_alerts:
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "the nodes run 2 different configurations"
  - name: GatewayConfigDrift keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_config_versions{instance="a"}', values: '2 2 1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayConfigDrift, exp_alerts: []}
  - name: GatewayReloadFailed fires
    interval: 15s
    input_series:
      - {series: 'gateway_config_last_reload_success{instance="a"}', values: '1 0x8'}
    alert_rule_test:
      - eval_time: 1m
        alertname: GatewayReloadFailed
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a"}
            exp_annotations:
              summary: "a rejected its changed configuration and keeps the current one"
  - name: GatewayReloadFailed keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_config_last_reload_success{instance="a"}', values: '1x8'}
    alert_rule_test:
      - {eval_time: 1m, alertname: GatewayReloadFailed, exp_alerts: []}
  - name: GatewayPartitioned fires
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a"}', values: '3 2x20'}
      - {series: 'gateway_cluster_nodes{instance="b"}', values: '3 1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayPartitioned
        exp_alerts: &partitioned
          - exp_labels: {severity: "warning"}
            exp_annotations:
              summary: "some nodes do not know each other"
              description: "Check cluster.join and the network between them. Without Redis, they can admit more than the limits."
  - name: GatewayPartitioned fires for nodes that are all alone
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a"}', values: '1x20'}
      - {series: 'gateway_cluster_nodes{instance="b"}', values: '1x20'}
      - {series: 'gateway_cluster_nodes{instance="c"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPartitioned, exp_alerts: *partitioned}
  - name: GatewayPartitioned fires for equal halves
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a"}', values: '2x20'}
      - {series: 'gateway_cluster_nodes{instance="b"}', values: '2x20'}
      - {series: 'gateway_cluster_nodes{instance="c"}', values: '2x20'}
      - {series: 'gateway_cluster_nodes{instance="d"}', values: '2x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPartitioned, exp_alerts: *partitioned}
  - name: GatewayPartitioned fires if one node has lost a node that is not scraped
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a"}', values: '3x20'}
      - {series: 'gateway_cluster_nodes{instance="b"}', values: '2x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPartitioned, exp_alerts: *partitioned}
  - name: GatewayPartitioned keeps quiet for separate clusters
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a", namespace="shop"}', values: '2x20'}
      - {series: 'gateway_cluster_nodes{instance="b", namespace="shop"}', values: '2x20'}
      - {series: 'gateway_cluster_nodes{instance="c", namespace="staging"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPartitioned, exp_alerts: []}
  - name: GatewayPartitioned keeps quiet for a node that is scraped twice
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a", job="gateway"}', values: '1x20'}
      - {series: 'gateway_cluster_nodes{instance="a", job="pods"}', values: '1x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPartitioned, exp_alerts: []}
  - name: GatewayPartitioned keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_nodes{instance="a"}', values: '3x20'}
      - {series: 'gateway_cluster_nodes{instance="b"}', values: '3x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPartitioned, exp_alerts: []}
  - name: GatewayPeerRejected fires
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_rejected_total{instance="a", reason="key"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 2m
        alertname: GatewayPeerRejected
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a", reason: "key"}
            exp_annotations:
              summary: "a rejects gossip (key)"
              description: "A node has a different key or label, or a key was changed in the wrong order."
  - name: GatewayPeerRejected keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_cluster_rejected_total{instance="a", reason="key"}', values: '4x20'}
    alert_rule_test:
      - {eval_time: 2m, alertname: GatewayPeerRejected, exp_alerts: []}
  - name: GatewayWeakSecret fires
    interval: 15s
    input_series:
      - {series: 'gateway_weak_secret{instance="a"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 6m
        alertname: GatewayWeakSecret
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a"}
            exp_annotations:
              summary: "a has a weak jwt.secret, so anyone can create tokens"
  - name: GatewayWeakSecret keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_weak_secret{instance="a"}', values: '0x40'}
    alert_rule_test:
      - {eval_time: 6m, alertname: GatewayWeakSecret, exp_alerts: []}
  - name: GatewayCertificateExpires fires
    interval: 1m
    input_series: # a test starts at the time 0, and a day has 86400 seconds
      # 1 of 6 days is left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="six.example"}', values: '86400x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="six.example"}', values: '-432000x90'}
      # 13 of 90 days are left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="ninety.example"}', values: '1123200x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="ninety.example"}', values: '-6652800x90'}
      # 13 of 365 days are left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="year.example"}', values: '1123200x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="year.example"}', values: '-30412800x90'}
      # expired yesterday
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="expired.example"}', values: '-86400x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="expired.example"}', values: '-7862400x90'}
      # no certificate yet
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="missing.example"}', values: '0x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="missing.example"}', values: '0x90'}
      # 13 days are left, on a node without the second metric
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="old.example"}', values: '1123200x90'}
    alert_rule_test:
      - eval_time: 70m
        alertname: GatewayCertificateExpires
        exp_alerts:
          - exp_labels: {severity: "warning", instance: "a", domain: "six.example"}
            exp_annotations:
              summary: "The certificate of six.example on a expires soon or is missing"
          - exp_labels: {severity: "warning", instance: "a", domain: "ninety.example"}
            exp_annotations:
              summary: "The certificate of ninety.example on a expires soon or is missing"
          - exp_labels: {severity: "warning", instance: "a", domain: "year.example"}
            exp_annotations:
              summary: "The certificate of year.example on a expires soon or is missing"
          - exp_labels: {severity: "warning", instance: "a", domain: "expired.example"}
            exp_annotations:
              summary: "The certificate of expired.example on a expires soon or is missing"
          - exp_labels: {severity: "warning", instance: "a", domain: "missing.example"}
            exp_annotations:
              summary: "The certificate of missing.example on a expires soon or is missing"
          - exp_labels: {severity: "warning", instance: "a", domain: "old.example"}
            exp_annotations:
              summary: "The certificate of old.example on a expires soon or is missing"
  - name: GatewayCertificateExpires keeps quiet
    interval: 1m
    input_series:
      # 2 of 6 days are left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="six.example"}', values: '172800x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="six.example"}', values: '-345600x90'}
      # 10 of 45 days are left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="forty-five.example"}', values: '864000x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="forty-five.example"}', values: '-3024000x90'}
      # 15 of 90 days are left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="ninety.example"}', values: '1296000x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="ninety.example"}', values: '-6480000x90'}
      # 15 of 365 days are left
      - {series: 'gateway_certificate_expiry_timestamp_seconds{instance="a", domain="year.example"}', values: '1296000x90'}
      - {series: 'gateway_certificate_not_before_timestamp_seconds{instance="a", domain="year.example"}', values: '-30240000x90'}
    alert_rule_test:
      - {eval_time: 70m, alertname: GatewayCertificateExpires, exp_alerts: []}
  - name: GatewayTelemetryDropped fires
    interval: 15s
    input_series:
      - {series: 'gateway_trace_spans_dropped_total{instance="a"}', values: '0+1x60'}
      - {series: 'gateway_log_dropped_total{instance="a"}', values: '0x60'}
    alert_rule_test:
      - eval_time: 8m
        alertname: GatewayTelemetryDropped
        exp_alerts:
          - exp_labels: {severity: "info", instance: "a"}
            exp_annotations:
              summary: "a drops spans or log lines"
  - name: GatewayTelemetryDropped keeps quiet
    interval: 15s
    input_series:
      - {series: 'gateway_trace_spans_dropped_total{instance="a"}', values: '9x60'}
      - {series: 'gateway_log_dropped_total{instance="a"}', values: '9x60'}
    alert_rule_test:
      - {eval_time: 8m, alertname: GatewayTelemetryDropped, exp_alerts: []}
  - name: what is recorded
    interval: 15s
    input_series:
      - {series: 'http_requests_total{job="gateway", instance="a", route="/a", status="2xx"}', values: '0+9x40'}
      - {series: 'http_requests_total{job="gateway", instance="b", route="/a", status="5xx"}', values: '0+6x40'}
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="0.01"}', values: '0+99x40'}
      - {series: 'http_request_duration_seconds_bucket{job="gateway", route="/a", le="+Inf"}', values: '0+100x40'}
    promql_expr_test: # rounded: how exactly a quotient is computed depends on the version of Prometheus
      - expr: round(route:http_requests:rate1m, 0.001)
        eval_time: 8m
        exp_samples: [{labels: '{route="/a"}', value: 1}]
      - expr: round(route:http_errors:ratio1m, 0.001)
        eval_time: 8m
        exp_samples: [{labels: '{route="/a"}', value: 0.4}]
      - expr: round(route:http_request_duration_seconds:p99_5m, 0.001)
        eval_time: 8m
        exp_samples: [{labels: '{route="/a"}', value: 0.01}]

# deploy/compose/production.yml mounts this over scrape.yml, because /metrics is on the admin port in production.
scrape_configs:
  # The name has one address for each replica.
  - job_name: gateway
    metrics_path: /metrics
    authorization: {credentials_file: /run/secrets/prometheus_token}
    dns_sd_configs:
      - {names: [gateway-pro-nodes], type: A, port: 9901, refresh_interval: 5s}

# Scrapes the gateways on their data port, where /metrics is by default.
scrape_configs:
  # The name has one address for each replica.
  - job_name: gateway
    metrics_path: /metrics
    dns_sd_configs:
      - {names: [gateway-pro-nodes], type: A, port: 8080, refresh_interval: 5s}

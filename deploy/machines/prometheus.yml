# /etc/prometheus/prometheus.yml
global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [/etc/prometheus/rules.yml]

alerting:
  alertmanagers:
    - static_configs:
        - targets: ["127.0.0.1:9093"]

scrape_configs:
  - job_name: gateway              # the alerts need this name
    authorization: {credentials_file: /etc/prometheus/gateway-token}
    static_configs:
      - targets: ["10.0.0.11:9901", "10.0.0.12:9901", "10.0.0.13:9901"]

global:
  scrape_interval: 5s
  evaluation_interval: 5s

rule_files: [rules.yml]

# Git ignores this file, which need not exist. See docs/operate/compose-production.md#alerts.
alerting:
  alertmanagers:
    - file_sd_configs: [{files: [alertmanagers.yml]}]

scrape_config_files: [scrape.yml]

scrape_configs:
  - job_name: prometheus
    static_configs:
      - targets: ["127.0.0.1:9090"]

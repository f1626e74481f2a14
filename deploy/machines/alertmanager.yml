# /etc/prometheus/alertmanager.yml. Replace the two URLs, or use email_configs, slack_configs or pagerduty_configs.
route:
  receiver: chat
  group_by: [alertname]            # one message for all machines
  group_wait: 10s
  routes:
    - {matchers: ['severity="critical"'], receiver: pager}

receivers:
  - name: chat
    webhook_configs: [{url: "https://alerts.example.com/chat"}]
  - name: pager
    webhook_configs: [{url: "https://alerts.example.com/pager"}]

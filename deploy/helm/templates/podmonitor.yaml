{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- merge (dict) .Values.podMonitor.labels (include "gateway-pro.labels" . | fromYaml) | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name  # the alerts and the dashboard need the job name gateway
  podTargetLabels: [app.kubernetes.io/instance]  # tells releases apart in the alert GatewayPartitioned
  selector:
    matchLabels: {{- include "gateway-pro.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      path: /metrics
      {{- with .Values.podMonitor.interval }}
      interval: {{ . }}
      {{- end }}
      authorization:
        credentials: {name: {{ include "gateway-pro.secret" . }}, key: METRICS_TOKEN}
{{- end }}

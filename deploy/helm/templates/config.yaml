apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
data:
  config.yaml: |
    {{- include "gateway-pro.config" . | nindent 4 }}

apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "gateway-pro.selector" . | nindent 6 }}

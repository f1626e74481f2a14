{{- if .Values.networkPolicy.enabled }}
# Allowed incoming connections. Outgoing connections are not restricted.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "gateway-pro.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:  # requests from all sources
        - {port: http}
        {{- if (.Values.config.server).http_port }}
        - {port: http-plain}
        {{- end }}
    - ports:  # gossip between the pods
        - {port: gossip}
      from:
        - podSelector:
            matchLabels: {{- include "gateway-pro.selector" . | nindent 14 }}
{{- /* A rule without sources would allow all of them. */}}
{{- if .Values.networkPolicy.metricsFrom }}
---
# Only metricsFrom can reach the admin port. It also needs the token.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "gateway-pro.fullname" . }}-metrics
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "gateway-pro.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: admin}
      from: {{- toYaml .Values.networkPolicy.metricsFrom | nindent 8 }}
{{- end }}
{{- end }}

{{- define "gateway.selector" -}}
app.kubernetes.io/name: gateway
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "gateway.labels" -}}
{{ include "gateway.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{- define "gateway.secret" -}}
{{ .Values.existingSecret | default .Release.Name }}
{{- end }}

{{- define "gateway.minReplicas" -}}
{{ if .Values.autoscaling.enabled }}{{ .Values.autoscaling.minReplicas }}{{ else }}{{ .Values.replicas }}{{ end }}
{{- end }}

{{- /* What the objects of the chart need. The value config is merged into it. */}}
{{- define "gateway.ownConfig" -}}
server:
  host: "0.0.0.0"
  port: 8080
  drain_delay_ms: 2000
  drain_timeout_ms: 130000
  trusted_proxies: {{ .Values.trustedProxies | toJson }}
  builtin: {metrics: admin, docs: "off", openapi: "off"}
admin:
  host: "0.0.0.0"  # policies.yaml restricts the access
  port: 9901
  token: "${ADMIN_TOKEN}"
redis:
  addrs: ["${REDIS_ADDR:-}"]
  password: "${REDIS_PASSWORD:-}"
  min_nodes: {{ include "gateway.minReplicas" . }}
cluster:
  bind: "0.0.0.0:7946"
  advertise: "${CLUSTER_ADVERTISE}"
  join: ["{{ .Release.Name }}-gossip:7946"]
  secret_key: ["${CLUSTER_SECRET_KEY}", "${CLUSTER_SECRET_KEY_OTHER:-}"]  # the second one is for key rotation
log: {skip_probes: true}
{{- end }}

{{- define "gateway.config" -}}
{{ mustMergeOverwrite (include "gateway.ownConfig" . | fromYaml) .Values.config | toYaml }}
{{- end }}

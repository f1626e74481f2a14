{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "gateway-pro.fullname" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}  # CLUSTER_SECRET_KEY decrypts the data in Redis and its backups
type: Opaque
data:
  {{- range list "JWT_SECRET" "ADMIN_TOKEN" "CLUSTER_SECRET_KEY" }}
  {{ . }}: {{ get $old . | default (randAlphaNum 43 | b64enc) }}
  {{- end }}
  {{- if .Values.podMonitor.enabled }}
  {{- $token := get $old "METRICS_TOKEN" | b64dec | default (randAlphaNum 43) }}
  METRICS_TOKEN: {{ $token | b64enc }}
  METRICS_TOKEN_HASH: {{ print "sha256:" (sha256sum $token) | b64enc }}
  {{- end }}
  {{- if or .Values.redis.password (not .Values.redis.enabled) }}
  REDIS_PASSWORD: {{ .Values.redis.password | b64enc | quote }}
  {{- else }}
  REDIS_PASSWORD: {{ get $old "REDIS_PASSWORD" | default (randAlphaNum 43 | b64enc) }}
  {{- end }}
{{- end }}

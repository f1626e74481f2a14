{{- /* All charts of a release share the names of templates, and others are called gateway too. Hence gateway-pro. */}}

{{- /*
The name of the main objects, the prefix of all others, and the instance in all selectors. It must never change: a
selector is immutable, and the Secret and the volume are found by name.

A dependency shares the release with other charts, so it appends its own name or alias. The limit is 53 characters, as
for a release, which leaves 10 for suffixes such as -check-env. The hash keeps truncated names apart.
*/}}
{{- define "gateway-pro.fullname" -}}
{{- $name := print .Release.Name "-" .Chart.Name | lower | replace "_" "-" }}
{{- if .Chart.IsRoot }}
  {{- .Release.Name }}
{{- else if le (len $name) 53 }}
  {{- $name }}
{{- else }}
  {{- trunc 44 $name }}-{{ sha256sum $name | trunc 8 }}
{{- end }}
{{- end }}

{{- define "gateway-pro.selector" -}}
app.kubernetes.io/name: gateway
app.kubernetes.io/instance: {{ include "gateway-pro.fullname" . }}
{{- end }}

{{- define "gateway-pro.labels" -}}
{{ include "gateway-pro.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- define "gateway-pro.redisSelector" -}}
app.kubernetes.io/name: redis
app.kubernetes.io/instance: {{ include "gateway-pro.fullname" . }}
{{- end }}

{{- /* Without a version, so that an upgrade of the chart does not restart Redis. */}}
{{- define "gateway-pro.redisLabels" -}}
{{ include "gateway-pro.redisSelector" . }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* The fields that the pods of the gateway and of Redis have in common. */}}
{{- define "gateway-pro.podSpec" -}}
automountServiceAccountToken: false
enableServiceLinks: false  # variables of Services must not change the configuration
{{- range $field := list "imagePullSecrets" "serviceAccountName" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with get $.Values $field }}
{{ dict $field . | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- /* The fields that the containers of the gateway and of its check have in common. */}}
{{- define "gateway-pro.container" -}}
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
resources: {{- toYaml .Values.resources | nindent 2 }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
volumeMounts:
  - {name: config, mountPath: /etc/gateway, readOnly: true}  # a subPath would not be updated
  {{- if has (include "gateway-pro.stateVolume" .) (list "emptyDir" "claim") }}
  - {name: gateway-state, mountPath: /var/lib/gateway}
  {{- end }}
  {{- with .Values.volumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}

{{- /* "true" if the pods have a Redis, whether the bundled one or another. */}}
{{- define "gateway-pro.hasRedis" -}}
{{- $redis := .Values.config.redis | default dict }}
{{- if or .Values.redis.enabled .Values.redis.address $redis.addrs $redis.url }}true{{ end }}
{{- end }}

{{- /* "true" for a single pod without Redis, whose state directory is the only copy of its data. */}}
{{- define "gateway-pro.isAlone" -}}
{{- $isOnePod := and (not .Values.autoscaling.enabled) (eq (int .Values.replicas) 1) }}
{{- if and $isOnePod (not (include "gateway-pro.hasRedis" .)) }}true{{ end }}
{{- end }}

{{- /*
The volume of the state directory, /var/lib/gateway:

  own       volumeMounts has one.
  emptyDir  With Redis. It outlasts a crash of the container or its machine, and a new pod gets the state from Redis and
            its peers. A claim would tie the pods of a Deployment to one machine.
  claim     For a single pod without Redis.
  none      For several pods without Redis. With an emptyDir, they would acknowledge changes that end with the pods.
*/}}
{{- define "gateway-pro.stateVolume" -}}
{{- $isMounted := false }}
{{- range .Values.volumeMounts }}
  {{- if eq (clean (toString .mountPath)) "/var/lib/gateway" }}{{ $isMounted = true }}{{ end }}
{{- end }}
{{- if $isMounted }}own
{{- else if include "gateway-pro.hasRedis" . }}emptyDir
{{- else if include "gateway-pro.isAlone" . }}claim
{{- else }}none
{{- end }}
{{- end }}

{{- define "gateway-pro.env" -}}
- {name: GATEWAY_ENV, value: production}
- {name: STATE_DIRECTORY, value: /var/lib/gateway}
- {name: REDIS_ADDR, value: "{{ if .Values.redis.enabled }}{{ include "gateway-pro.fullname" . }}-redis:6379{{ else }}{{ .Values.redis.address }}{{ end }}"}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- with .Values.env }}{{ toYaml . | nindent 0 }}{{ end }}
{{- end }}

{{- define "gateway-pro.secret" -}}
{{ .Values.existingSecret | default (include "gateway-pro.fullname" .) }}
{{- end }}

{{- define "gateway-pro.minReplicas" -}}
{{ if .Values.autoscaling.enabled }}{{ .Values.autoscaling.minReplicas }}{{ else }}{{ .Values.replicas }}{{ end }}
{{- end }}

{{- /* What the objects of the chart need. The value config is merged into it. */}}
{{- define "gateway-pro.ownConfig" -}}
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
  min_nodes: {{ include "gateway-pro.minReplicas" . }}
cluster:
  bind: "0.0.0.0:7946"
  advertise: "${POD_IP}"
  {{- /* Only a node without peers keeps quotas on its disk. Its successors with Redis can still join it. */}}
  {{- if not (include "gateway-pro.isAlone" .) }}
  join: ["{{ include "gateway-pro.fullname" . }}-gossip:7946"]
  {{- end }}
  secret_key: ["${CLUSTER_SECRET_KEY}", "${CLUSTER_SECRET_KEY_OTHER:-}"]  # the second one is for key rotation
log: {skip_probes: true}
{{- end }}

{{- /* A section of the value config replaces these sections. Merging would add our secret to the user's issuer. */}}
{{- define "gateway-pro.defaultConfig" -}}
jwt: {secret: "${JWT_SECRET}", issuer: api-gateway}
routes:
  - path: /api/status
    respond: {status: 200, body: '{"status": "up"}', headers: {Content-Type: application/json}}
{{- end }}

{{- define "gateway-pro.config" -}}
{{- $config := mustMergeOverwrite (include "gateway-pro.ownConfig" . | fromYaml) (deepCopy .Values.config) }}
{{- range $section, $default := include "gateway-pro.defaultConfig" . | fromYaml }}
  {{- if not (hasKey $config $section) }}{{ $_ := set $config $section $default }}{{ end }}
{{- end }}
{{- if .Values.podMonitor.enabled }}
  {{- $viewer := dict "name" "pod-monitor" "role" "viewer" "hash" "${METRICS_TOKEN_HASH}" }}
  {{- $tokens := $config.admin.tokens | default list }}
  {{- $_ := set $config.admin "tokens" (append (kindIs "map" $tokens | ternary (list $tokens) $tokens) $viewer) }}
{{- end }}
{{- if .Values.adminService.enabled }}
  {{- $hosts := $config.admin.allowed_hosts | default list | toStrings }}
  {{- $name := print (include "gateway-pro.fullname" .) "-admin" }}
  {{- $qualified := print $name "." .Release.Namespace }}
  {{- $names := list $name $qualified (print $qualified ".svc") (print $qualified ".svc.cluster.local") }}
  {{- $_ := set $config.admin "allowed_hosts" (concat $hosts $names) }}
{{- end }}
{{- toYaml $config }}
{{- end }}

{{- /* The protocol of server.port: http or https. */}}
{{- define "gateway-pro.scheme" -}}
{{- $tls := (.Values.config.server).tls | default dict }}
{{- if or $tls.cert_file ($tls.acme | default dict).domains }}https{{ else }}http{{ end }}
{{- end }}

{{- /* With server.http_port, the main port is the one for https, even if a load balancer has the certificate. */}}
{{- define "gateway-pro.servicePort" -}}
{{- $isSecure := or (eq (include "gateway-pro.scheme" .) "https") (not (empty (.Values.config.server).http_port)) }}
{{- .Values.service.port | default (ternary 443 80 $isSecure) }}
{{- end }}

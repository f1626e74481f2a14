{{- /* Combinations of values that cannot work, or of which one would be ignored. values.schema.json checks single values. */}}
{{- $config := include "gateway-pro.config" . | fromYaml }}
{{- $redis := .Values.config.redis | default dict }}

{{- if and .Values.existingSecret .Values.redis.password }}
  {{- fail "redis.password has no effect with existingSecret: put REDIS_PASSWORD into that Secret" }}
{{- end }}
{{- if and .Values.redis.enabled (or .Values.redis.address $redis.addrs $redis.url) }}
  {{- fail "redis.enabled must be false if redis.address, config.redis.addrs or config.redis.url names your own Redis" }}
{{- end }}
{{- if and .Values.redis.address (or $redis.addrs $redis.url) }}
  {{- fail "redis.address has no effect with config.redis.addrs or config.redis.url: remove it" }}
{{- end }}
{{- if and .Values.trustedProxies (.Values.config.server).trusted_proxies }}
  {{- fail "trustedProxies has no effect with config.server.trusted_proxies: keep one of them" }}
{{- end }}

{{- if and (eq .Values.service.type "ClusterIP") .Values.service.externalTrafficPolicy }}
  {{- fail "service.externalTrafficPolicy needs service.type LoadBalancer or NodePort, got ClusterIP" }}
{{- end }}
{{- if and (ne .Values.service.type "LoadBalancer") (or .Values.service.loadBalancerClass .Values.service.loadBalancerSourceRanges) }}
  {{- fail (printf "service.loadBalancerClass and loadBalancerSourceRanges need service.type LoadBalancer, got %s" .Values.service.type) }}
{{- end }}
{{- if and $config.server.http_port (eq (include "gateway-pro.servicePort" .) "80") }}
  {{- fail "service.port must not be 80, which leads to config.server.http_port" }}
{{- end }}
{{- range $key, $port := dict "server.port" $config.server.port "server.http_port" $config.server.http_port "admin.port" $config.admin.port }}
  {{- if and $port (lt (int $port) 1024) }}
    {{- fail (printf "config.%s must be at least 1024, got %v: the pods are unprivileged, and the Service offers the ports 80 and 443" $key $port) }}
  {{- end }}
{{- end }}
{{- if ne (toString $config.cluster.bind) "0.0.0.0:7946" }}
  {{- fail (printf "config.cluster.bind must be 0.0.0.0:7946, where the pods look for each other, got %v" $config.cluster.bind) }}
{{- end }}

{{- range $endpoint := list "health" "ready" }}
  {{- if ne (dig $endpoint "data" $config.server.builtin | toString) "data" }}
    {{- fail (printf "config.server.builtin.%s must be data, because the probes of the pods use it" $endpoint) }}
  {{- end }}
{{- end }}
{{- if and .Values.podMonitor.enabled (ne (toString $config.server.builtin.metrics) "admin") }}
  {{- fail "config.server.builtin.metrics must be admin, because the PodMonitor scrapes the admin port" }}
{{- end }}

{{- range .Values.env }}
  {{- if has .name (list "GATEWAY_ENV" "POD_IP" "REDIS_ADDR" "STATE_DIRECTORY") }}
    {{- fail (printf "env must not contain %s, which the chart sets" .name) }}
  {{- end }}
{{- end }}
{{- range $label, $_ := include "gateway-pro.labels" (dict "Release" .Release "Chart" .Chart "Values" dict) | fromYaml }}
  {{- if or (hasKey $.Values.commonLabels $label) (hasKey $.Values.podLabels $label) }}
    {{- fail (printf "commonLabels and podLabels must not contain %s, which the chart sets" $label) }}
  {{- end }}
{{- end }}

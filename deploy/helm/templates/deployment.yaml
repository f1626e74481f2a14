{{- $config := include "gateway-pro.config" . | fromYaml }}
{{- $stateVolume := include "gateway-pro.stateVolume" . }}
{{- /* An overloaded pod is slow to accept connections on the port http. The kubelet cannot reach a loopback address. */}}
{{- $probed := "port: admin, scheme: HTTP" }}
{{- if regexMatch "^(localhost|127\\..*|::1)$" (toString $config.admin.host) }}
  {{- $probed = print "port: http, scheme: " (include "gateway-pro.scheme" . | upper) }}
{{- end -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
spec:
  {{- /* With autoscaling, a count that a revision stores would conflict with the autoscaler's in a rollback. */}}
  {{- if not .Values.autoscaling.enabled }}
  replicas: {{ .Values.replicas }}
  {{- end }}
  selector:
    matchLabels: {{- include "gateway-pro.selector" . | nindent 6 }}
  strategy:
    {{- if include "gateway-pro.isAlone" . }}
    type: Recreate  # the new pod needs the state file that the old one has locked
    {{- else }}
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
    {{- end }}
  minReadySeconds: 5  # time to join the cluster
  template:
    metadata:
      labels: {{- merge (dict) .Values.podLabels (include "gateway-pro.labels" . | fromYaml) | toYaml | nindent 8 }}
      annotations:
        # Most of these settings cannot be reloaded, so changing them restarts the pods.
        checksum/restart: {{ list .Values.redis.password .Values.podMonitor.enabled .Values.adminService.enabled (include "gateway-pro.minReplicas" .) (pick .Values.config "server" "admin" "redis" "cluster") | toJson | sha256sum | trunc 8 | quote }}
        {{- $annotations := merge (dict) (.Values.podAnnotations | default dict) }}
        {{- if eq $stateVolume "emptyDir" }}
          {{- /* Otherwise the Cluster Autoscaler removes no machine that runs such a pod. */}}
          {{- $key := "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" }}
          {{- $_ := list "gateway-state" (get $annotations $key) | compact | join "," | set $annotations $key }}
        {{- end }}
        {{- with $annotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      {{- include "gateway-pro.podSpec" . | nindent 6 }}
      # preStop, server.drain_timeout_ms and 5 s more.
      terminationGracePeriodSeconds: {{ add (div $config.server.drain_timeout_ms 1000) 10 }}
      {{- $security := merge (dict) (.Values.podSecurityContext | default dict) }}
      {{- if and (eq $stateVolume "claim") $security.runAsGroup }}
        {{- /* A new volume belongs to root. OnRootMismatch keeps the files private at later mounts. */}}
        {{- $security = merge $security (dict "fsGroup" $security.runAsGroup "fsGroupChangePolicy" "OnRootMismatch") }}
      {{- end }}
      securityContext: {{- toYaml $security | nindent 8 }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- /* pod-template-hash spreads the new pods of a rollout evenly. */}}
        {{- $ownPods := dict "labelSelector" (dict "matchLabels" (include "gateway-pro.selector" $ | fromYaml)) "matchLabelKeys" (list "pod-template-hash") }}
        {{- range . }}
        {{- merge (dict) . (hasKey . "labelSelector" | ternary dict $ownPods) | list | toYaml | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        - name: gateway
          {{- include "gateway-pro.container" . | nindent 10 }}
          args: ["-config", "/etc/gateway/config.yaml"]
          ports:
            - {name: http, containerPort: {{ $config.server.port }}}
            {{- with $config.server.http_port }}
            - {name: http-plain, containerPort: {{ . }}}
            {{- end }}
            - {name: admin, containerPort: {{ $config.admin.port }}}
            - {name: gossip, containerPort: 7946}
          env: {{- include "gateway-pro.env" . | nindent 12 }}
          envFrom:
            - secretRef: {name: {{ include "gateway-pro.secret" . }}}
            {{- with .Values.envFrom }}{{ toYaml . | nindent 12 }}{{ end }}
          startupProbe:
            httpGet: {path: /health, {{ $probed }}}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /health, {{ $probed }}}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /ready, {{ $probed }}}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            # The pod serves requests until load balancers have noticed that it is terminating.
            preStop: {sleep: {seconds: 5}}
      volumes:
        - name: config
          configMap: {name: {{ include "gateway-pro.fullname" . }}}
        {{- if eq $stateVolume "emptyDir" }}
        - name: gateway-state
          emptyDir: {}
        {{- else if eq $stateVolume "claim" }}
        - name: gateway-state
          persistentVolumeClaim: {claimName: {{ include "gateway-pro.fullname" . }}-state}
        {{- end }}
        {{- with .Values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}

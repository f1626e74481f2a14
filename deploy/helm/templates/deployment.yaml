apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "gateway.labels" . | nindent 4 }}
spec:
  {{- $running := lookup "apps/v1" "Deployment" .Release.Namespace .Release.Name }}
  {{- if and .Values.autoscaling.enabled $running }}
  replicas: {{ $running.spec.replicas }}  # keep the autoscaler's choice
  {{- else }}
  replicas: {{ include "gateway.minReplicas" . }}
  {{- end }}
  selector:
    matchLabels: {{- include "gateway.selector" . | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  minReadySeconds: 5  # time to join the cluster
  template:
    metadata:
      labels: {{- include "gateway.labels" . | nindent 8 }}
      annotations:
        # These settings cannot be reloaded, so changing them restarts the pods.
        checksum/restart: {{ list .Values.redis.password (include "gateway.minReplicas" .) (pick .Values.config "server" "admin" "redis" "cluster" "log" "otel") | toJson | sha256sum | trunc 8 | quote }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false  # variables of Services must not change the configuration
      # preStop, server.drain_timeout_ms and 5 s more.
      terminationGracePeriodSeconds: {{ add (div (include "gateway.config" . | fromYaml).server.drain_timeout_ms 1000) 10 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "gateway.selector" . | nindent 14 }}
          matchLabelKeys: [pod-template-hash]  # spreads the new pods of a rollout evenly
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "gateway.selector" . | nindent 14 }}
          matchLabelKeys: [pod-template-hash]  # spreads the new pods of a rollout evenly
      containers:
        - name: gateway
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: ["-config", "/etc/gateway/config.yaml"]
          ports:
            - {name: http, containerPort: 8080}
            - {name: admin, containerPort: 9901}
            - {name: gossip, containerPort: 7946}
          env:
            - {name: GATEWAY_ENV, value: production}
            - {name: REDIS_ADDR, value: "{{ if .Values.redis.enabled }}{{ .Release.Name }}-redis:6379{{ else }}{{ .Values.redis.address }}{{ end }}"}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - {name: CLUSTER_ADVERTISE, value: "$(POD_IP):7946"}  # IPv6: "[$(POD_IP)]:7946"
          envFrom:
            - secretRef: {name: {{ include "gateway.secret" . }}}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          startupProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet: {path: /health, port: http}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # The pod serves requests until load balancers have noticed that it is terminating.
            preStop: {sleep: {seconds: 5}}
          volumeMounts:
            - {name: config, mountPath: /etc/gateway, readOnly: true}  # a subPath would not be updated
            {{- with .Values.volumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          configMap: {name: {{ .Release.Name }}}
        {{- with .Values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}

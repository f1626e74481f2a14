{{- if .Values.redis.enabled }}
{{- $volume := .Values.redis.persistence }}
{{- if $volume.enabled }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "gateway-pro.fullname" . }}-redis
  labels: {{- include "gateway-pro.redisLabels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}  # it has the API keys of all customers
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: {{ $volume.size | quote }}}}
  {{- with $volume.storageClass }}
  storageClassName: {{ . | quote }}
  {{- end }}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "gateway-pro.fullname" . }}-redis
  labels: {{- include "gateway-pro.redisLabels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "gateway-pro.redisSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "gateway-pro.redisLabels" . | nindent 8 }}
      annotations: {checksum/password: {{ .Values.redis.password | sha256sum | trunc 8 | quote }}}
    spec:
      {{- include "gateway-pro.podSpec" . | nindent 6 }}
      securityContext: {{- toYaml .Values.redis.podSecurityContext | nindent 8 }}
      containers:
        - name: redis
          image: {{ .Values.redis.image }}
          # A node restores only the quotas of callers that it has seen, so Redis persists them. It must not evict buckets.
          command: [sh, -c, 'exec redis-server --protected-mode no --save "" --dir /data --appendonly {{ ternary "yes" "no" $volume.enabled }} --maxmemory 200mb --maxmemory-policy noeviction --requirepass "$REDIS_PASSWORD"']
          env:
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "gateway-pro.secret" . }}, key: REDIS_PASSWORD, optional: true}}
          ports:
            - {name: redis, containerPort: 6379}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 512Mi}  # an AOF rewrite can need twice maxmemory
          volumeMounts:
            - {name: data, mountPath: /data}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          readinessProbe:
            tcpSocket: {port: redis}
            periodSeconds: 2
          livenessProbe:
            tcpSocket: {port: redis}
            periodSeconds: 10
      volumes:
        - name: data
          {{- if $volume.enabled }}
          persistentVolumeClaim: {claimName: {{ include "gateway-pro.fullname" . }}-redis}
          {{- else }}
          emptyDir: {}
          {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "gateway-pro.fullname" . }}-redis
  labels: {{- include "gateway-pro.redisLabels" . | nindent 4 }}
spec:
  selector: {{- include "gateway-pro.redisSelector" . | nindent 4 }}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
{{- if .Values.networkPolicy.enabled }}
---
# Only the gateway can reach Redis.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "gateway-pro.fullname" . }}-redis
  labels: {{- include "gateway-pro.redisLabels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "gateway-pro.redisSelector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: redis}
      from:
        - podSelector:
            matchLabels: {{- include "gateway-pro.selector" . | nindent 14 }}
{{- end }}
{{- end }}

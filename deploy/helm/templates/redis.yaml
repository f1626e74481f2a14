{{- if .Values.redis.enabled }}
{{- $volume := .Values.redis.persistence }}
{{- if $volume.enabled }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-redis
  labels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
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
  name: {{ .Release.Name }}-redis
  labels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
  template:
    metadata:
      labels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
      annotations: {checksum/password: {{ .Values.redis.password | sha256sum | trunc 8 | quote }}}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: redis
          image: {{ .Values.redis.image }}
          # A node restores only the quotas of callers that it has seen, so Redis persists them. It must not evict buckets.
          command: [sh, -c, 'exec redis-server --protected-mode no --save "" --dir /data --appendonly {{ ternary "yes" "no" $volume.enabled }} --maxmemory 200mb --maxmemory-policy noeviction --requirepass "$REDIS_PASSWORD"']
          env:
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "gateway.secret" . }}, key: REDIS_PASSWORD, optional: true}}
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
          persistentVolumeClaim: {claimName: {{ .Release.Name }}-redis}
          {{- else }}
          emptyDir: {}
          {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-redis
  labels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
spec:
  selector: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
  ports:
    - {name: redis, port: 6379, targetPort: redis}
---
# Only the gateway can reach Redis.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}-redis
  labels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: redis, app.kubernetes.io/instance: {{ .Release.Name }}}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - {port: redis}
      from:
        - podSelector:
            matchLabels: {{- include "gateway.selector" . | nindent 14 }}
{{- end }}

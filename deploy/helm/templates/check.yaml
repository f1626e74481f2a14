{{- /*
Runs gateway check before an upgrade changes anything. Running pods would reject an invalid configuration and go on, so
the upgrade would seem to succeed, but no pod could start afterwards.

Only a real upgrade renders the hook. In the output of helm template, it could run before the Secret exists.
*/}}
{{- if .Release.IsUpgrade }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "gateway-pro.fullname" . }}-check
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  config.yaml: |
    {{- include "gateway-pro.config" . | nindent 4 }}
---
# The keys that the upgrade can change in the Secret of the chart. Random values are placeholders here.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "gateway-pro.fullname" . }}-check-env
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
stringData:
  METRICS_TOKEN_HASH: "sha256:{{ sha256sum "placeholder" }}"
  REDIS_PASSWORD: {{ .Values.redis.password | default (ternary "placeholder" "" .Values.redis.enabled) | quote }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "gateway-pro.fullname" . }}-check
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240  # below the timeout of Helm, in case the pod cannot start
  ttlSecondsAfterFinished: 3600  # time to read the errors
  template:
    metadata:
      labels:
        app.kubernetes.io/name: gateway-check  # the Services must not select this pod
        app.kubernetes.io/instance: {{ include "gateway-pro.fullname" . }}
        {{- with .Values.commonLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      # The sidecar of a service mesh would keep the Job running.
      annotations: {sidecar.istio.io/inject: "false", linkerd.io/inject: disabled}
    spec:
      {{- include "gateway-pro.podSpec" . | nindent 6 }}
      restartPolicy: Never
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with (.Values.affinity).nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      containers:
        - name: check
          args: ["check", "/etc/gateway/config.yaml"]
          {{- include "gateway-pro.container" . | nindent 10 }}
          env: {{- include "gateway-pro.env" . | nindent 12 }}
          envFrom:
            - secretRef: {name: {{ include "gateway-pro.secret" . }}}
            {{- if not .Values.existingSecret }}
            - secretRef: {name: {{ include "gateway-pro.fullname" . }}-check-env}
            {{- end }}
            {{- with .Values.envFrom }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: config
          configMap: {name: {{ include "gateway-pro.fullname" . }}-check}
        {{- if has (include "gateway-pro.stateVolume" .) (list "emptyDir" "claim") }}
        - name: gateway-state
          emptyDir: {}  # a claim is attached to the machine of the running pod
        {{- end }}
        {{- with .Values.volumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}

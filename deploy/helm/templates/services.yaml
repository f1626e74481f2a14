apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "gateway.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: Local  # preserves client IP addresses
  {{- end }}
  selector: {{- include "gateway.selector" . | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: http, appProtocol: http}
---
# The pods find each other through this name. It includes pods that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-gossip
  labels: {{- include "gateway.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "gateway.selector" . | nindent 4 }}
  ports:
    - {name: gossip, port: 7946, targetPort: gossip}

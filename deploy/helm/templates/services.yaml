apiVersion: v1
kind: Service
metadata:
  name: {{ include "gateway-pro.fullname" . }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  {{- if ne .Values.service.type "ClusterIP" }}
  externalTrafficPolicy: {{ .Values.service.externalTrafficPolicy | default "Local" }}
  {{- end }}
  {{- range $field := list "loadBalancerClass" "loadBalancerSourceRanges" "ipFamilyPolicy" }}
  {{- with get $.Values.service $field }}{{ dict $field . | toYaml | nindent 2 }}{{ end }}
  {{- end }}
  selector: {{- include "gateway-pro.selector" . | nindent 4 }}
  ports:
    {{- $scheme := include "gateway-pro.scheme" . }}
    - {name: {{ $scheme }}, port: {{ include "gateway-pro.servicePort" . }}, targetPort: http, appProtocol: {{ $scheme }}}
    {{- if (.Values.config.server).http_port }}
    - {name: http-plain, port: 80, targetPort: http-plain, appProtocol: http}
    {{- end }}
---
# The pods find each other through this name. It includes pods that are not ready yet.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "gateway-pro.fullname" . }}-gossip
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "gateway-pro.selector" . | nindent 4 }}
  ports:
    # A service mesh such as Istio would otherwise try to detect the protocol.
    - {name: gossip, port: 7946, targetPort: gossip, appProtocol: tcp}
{{- if .Values.adminService.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "gateway-pro.fullname" . }}-admin
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
spec:
  selector: {{- include "gateway-pro.selector" . | nindent 4 }}
  ports:
    - {name: admin, port: 9901, targetPort: admin, appProtocol: http}
{{- end }}

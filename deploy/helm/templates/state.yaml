{{- /* The state directory of a single pod without Redis. See gateway-pro.stateVolume for the other cases. */}}
{{- $name := print (include "gateway-pro.fullname" .) "-state" }}
{{- $volume := include "gateway-pro.stateVolume" . }}

{{- if and (eq $volume "none") (lookup "v1" "PersistentVolumeClaim" .Release.Namespace $name) }}
  {{- fail (printf "replicas must be 1 without Redis, and autoscaling off, because several pods cannot use the API keys and usage in the claim %s: enable Redis, or delete that claim" $name) }}
{{- end }}

{{- if eq $volume "claim" }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  labels: {{- include "gateway-pro.labels" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}  # it has the API keys of all customers
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: {{ (.Values.state).size | default "1Gi" | quote }}}}
  {{- with (.Values.state).storageClass }}
  storageClassName: {{ . | quote }}
  {{- end }}
{{- end }}

{{- if .Values.serviceMonitor.enabled }}
{{- $secret := include "peerbuild.metricsSecret" . }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "peerbuild.selector" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels:
      {{- include "peerbuild.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: https
      scheme: https
      path: /metrics
      tlsConfig:
        serverName: {{ include "peerbuild.host" . }}
        ca:
          secret: {name: {{ $secret }}, key: ca.crt}
        cert:
          secret: {name: {{ $secret }}, key: tls.crt}
        keySecret: {name: {{ $secret }}, key: tls.key}
{{- end }}

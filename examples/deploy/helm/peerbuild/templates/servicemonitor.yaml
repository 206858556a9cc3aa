{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
spec:
  selector:
    matchLabels: {app: {{ .Release.Name }}, role: peers}
  endpoints:
    - port: https
      scheme: https
      path: /metrics
      tlsConfig:
        serverName: {{ .Release.Name }}
        ca:
          secret: {name: {{ .Values.serviceMonitor.tlsSecret }}, key: ca.crt}
        cert:
          secret: {name: {{ .Values.serviceMonitor.tlsSecret }}, key: tls.crt}
        keySecret: {name: {{ .Values.serviceMonitor.tlsSecret }}, key: tls.key}
{{- end }}

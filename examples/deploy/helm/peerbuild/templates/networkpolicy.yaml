{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "peerbuild.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7946}, {port: 7946, protocol: UDP}]
      from:
        - podSelector:
            matchLabels: {{- include "peerbuild.selector" . | nindent 14 }}
    - ports: [{port: 1234}{{ if include "peerbuild.clientsUseHTTP" . }}, {port: 7980}{{ end }}]
      {{- with .Values.networkPolicy.clients }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
    - ports: [{port: 7980}]
      {{- with .Values.networkPolicy.monitoring }}
      from: {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}

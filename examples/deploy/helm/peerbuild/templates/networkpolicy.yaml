{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
spec:
  podSelector:
    matchLabels: {app: {{ .Release.Name }}}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: {{ .Release.Name }}}
      ports: [{port: 7946}, {port: 7946, protocol: UDP}]
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels: {{ toJson .Values.networkPolicy.clientLabels }}
      ports: [{port: 1234}]
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: {{ .Values.networkPolicy.monitoringNamespace }}}
      ports: [{port: 7980}]
{{- end }}

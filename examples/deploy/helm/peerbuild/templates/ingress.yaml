{{- if ((.Values.dashboard).ingress).enabled }}
{{- $ingress := .Values.dashboard.ingress }}
{{- $url := urlParse (.Values.dashboard.url | default "") }}
{{- if or (ne $url.scheme "https") (trimSuffix "/" $url.path) }}
  {{- fail "dashboard.ingress needs dashboard.url with https and without a path, such as https://builds.example" }}
{{- end }}
{{- $host := regexReplaceAll ":[0-9]+$" $url.host "" }}
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
  {{- $defaults := dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS" }}
  annotations: {{- toYaml (mergeOverwrite $defaults ($ingress.annotations | default dict)) | nindent 4 }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  tls:
    - hosts: [{{ quote $host }}]
      {{- with $ingress.tlsSecret }}
      secretName: {{ quote . }}
      {{- end }}
  rules:
    - host: {{ quote $host }}
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ .Release.Name }}-http, port: {name: https}}
{{- end }}

{{- $created := dict }}
{{- range include "peerbuild.pools" . | fromJson }}
{{- if and (.serviceAccount).create (not (hasKey $created .serviceAccountName)) }}
{{- $_ := set $created .serviceAccountName true }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .serviceAccountName }}
  labels: {{- include "peerbuild.selector" $ | nindent 4 }}
  {{- with .serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- end }}

{{- if (.Values.prometheusRule).enabled }}
{{- $values := .Values.prometheusRule }}
{{- /* The operator names a job after the Service that the ServiceMonitor selects. */}}
{{- $selector := printf "job=\"%s-peers\", namespace=\"%s\"" .Release.Name .Release.Namespace }}
{{- $docs := trimSuffix "/" ($values.docsURL | default "docs") }}
{{- $text := .Files.Get "files/alerts.yaml" | replace "job=\"peerbuild\"" $selector }}
{{- $group := first ($text | replace "runbook_url: docs" (print "runbook_url: " $docs) | fromYaml).groups }}
{{- $rules := dict }}
{{- range $group.rules }}{{ $_ := set $rules .alert . }}{{ end }}
{{- range $name, $override := $values.overrides }}
  {{- if not (hasKey $rules $name) }}
    {{- fail (printf "prometheusRule.overrides.%s is not an alert; choose from: %s" $name (keys $rules | sortAlpha | join ", ")) }}
  {{- else if kindIs "map" $override }}
    {{- $_ := mergeOverwrite (get $rules $name) $override }}
  {{- else if not $override }}
    {{- $_ := unset $rules $name }}
  {{- end }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "peerbuild.selector" . | nindent 4 }}
    {{- with $values.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  groups:
    - name: {{ $group.name }}
      rules:
        {{- range $rules }}{{ list . | toYaml | nindent 8 }}{{ end }}
{{- end }}

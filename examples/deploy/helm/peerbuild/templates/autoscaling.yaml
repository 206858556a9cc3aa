{{- range include "peerbuild.pools" . | fromJson }}
{{- $memory := mul (int64 .autoscaling.memoryPerPodMiB) 1048576 }}
{{- if eq .autoscaling.type "hpa" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ .name }}
  labels: {{- include "peerbuild.selector" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ .name }}}
  minReplicas: {{ .autoscaling.minReplicas }}
  maxReplicas: {{ .autoscaling.maxReplicas }}
  metrics:
    - type: External
      external:
        metric:
          name: {{ .autoscaling.metricName }}
          selector:
            matchLabels: {service: {{ $.Release.Name }}-peers}
        target: {type: AverageValue, averageValue: {{ or $memory (include "peerbuild.stepsPerPod" .) | quote }}}
  behavior:
    scaleDown: {stabilizationWindowSeconds: {{ .autoscaling.scaleDownSeconds }}}
{{- else if eq .autoscaling.type "keda" }}
{{- $query := list }}
{{- with .autoscaling.platform }}{{ $query = append $query (print "platform=" .) }}{{ end }}
{{- with int64 .autoscaling.memoryAboveMiB }}{{ $query = append $query (printf "memory-above=%dMiB" .) }}{{ end }}
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: {{ .name }}
  labels: {{- include "peerbuild.selector" $ | nindent 4 }}
spec:
  secretTargetRef:
    - {parameter: ca, name: {{ include "peerbuild.metricsSecret" $ }}, key: ca.crt}
    - {parameter: cert, name: {{ include "peerbuild.metricsSecret" $ }}, key: tls.crt}
    - {parameter: key, name: {{ include "peerbuild.metricsSecret" $ }}, key: tls.key}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ .name }}
  labels: {{- include "peerbuild.selector" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ .name }}}
  minReplicaCount: {{ .autoscaling.minReplicas }}
  maxReplicaCount: {{ .autoscaling.maxReplicas }}
  pollingInterval: 5
  cooldownPeriod: {{ .autoscaling.scaleDownSeconds }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown: {stabilizationWindowSeconds: {{ .autoscaling.scaleDownSeconds }}}
  triggers:
    - type: metrics-api
      authenticationRef: {name: {{ .name }}}
      metadata:
        url: https://{{ $.Release.Name }}-http.{{ $.Release.Namespace }}.svc:7980/api/v1/load{{ with $query }}?{{ join "&" . }}{{ end }}
        valueLocation: {{ if $memory }}memoryDemandBytes{{ else }}demand{{ end }}
        targetValue: {{ or $memory (include "peerbuild.stepsPerPod" .) | quote }}
        authMode: tls
{{- end }}
{{- end }}

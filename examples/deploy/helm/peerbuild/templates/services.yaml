# The client API.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  sessionAffinity: {{ .Values.service.sessionAffinity | default (eq .Values.service.type "LoadBalancer" | ternary "None" "ClientIP") }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "peerbuild.trustedSelector" . | nindent 4 }}
    {{- if .Values.coordinators.replicas }}
    app.kubernetes.io/component: coordinator
    {{- end }}
  ports:
    - name: api
      port: {{ .Values.service.port }}
      targetPort: api
      {{- with .Values.service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
    {{- if include "peerbuild.clientsUseHTTP" . }}
    - {name: https, port: 7980}
    {{- end }}
{{- if include "peerbuild.hasUntrustedPool" . }}
---
# The client API for untrusted builds with a frontend image, which runs in the pod that the client connects to.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-untrusted
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
spec:
  sessionAffinity: {{ .Values.service.sessionAffinity | default "ClientIP" }}
  selector:
    {{- include "peerbuild.selector" . | nindent 4 }}
    peerbuild/builds: untrusted
  ports:
    - {name: api, port: {{ .Values.service.port }}, targetPort: api}
{{- end }}
---
# Metrics, the cluster's load and the dashboard, from any ready pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-http
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
  {{- with (.Values.dashboard).serviceAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  selector: {{- include "peerbuild.trustedSelector" . | nindent 4 }}
  ports:
    - {name: https, port: 7980}
---
# Pods join through this cluster IP. The records of a headless Service would be stale in DNS caches for up to 30 s.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-seeds
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
spec:
  publishNotReadyAddresses: true
  selector: {{- include "peerbuild.selector" . | nindent 4 }}
  ports:
    - {name: links, port: 7946}
---
# A DNS name and a scrape target for each pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "peerbuild.selector" . | nindent 4 }}
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "peerbuild.selector" . | nindent 4 }}
  ports:
    - {name: https, port: 7980}

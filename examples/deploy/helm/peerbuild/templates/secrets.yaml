{{- /* Upgrades read the generated secrets back. The key and the CA outlive the release, like its volume claims. */}}
{{- if not .Values.clusterKey.existingSecret }}
{{- $name := include "peerbuild.keySecret" . }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  key: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "key" (randBytes 32 | b64enc) }}
{{- end }}
{{- if not (or .Values.tls.existingSecret .Values.tls.certManager.enabled) }}
{{- $name := printf "%s-ca" .Release.Name }}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace $name).data }}
  {{- $ca = buildCustomCert (get . "tls.crt") (get . "tls.key") }}
{{- else }}
  {{- $ca = genCA $name 7300 }}
{{- end }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}
  labels: {{- include "peerbuild.selector" . | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
data:
  tls.crt: {{ b64enc $ca.Cert }}
  tls.key: {{ b64enc $ca.Key }}
{{- $server := dict "dns" (include "peerbuild.dnsNames" . | fromJsonArray) "ips" .Values.tls.extraIPAddresses }}
{{- $client := dict "dns" list "ips" list }}
{{- range $suffix, $subject := dict "tls" $server "client-tls" $client "metrics-tls" $client }}
{{- $name := printf "%s-%s" $.Release.Name $suffix }}
{{- $checksum := list $ca.Cert $subject $.Values.tls.validityDays $.Values.tls.revision | toJson | sha256sum }}
{{- $live := lookup "v1" "Secret" $.Release.Namespace $name }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}
  labels: {{- include "peerbuild.selector" $ | nindent 4 }}
  annotations: {checksum/certificate: {{ quote $checksum }}}
data:
  {{- if eq $checksum (dig "metadata" "annotations" "checksum/certificate" "" $live) }}
  {{- toYaml $live.data | nindent 2 }}
  {{- else }}
  {{- $certificate := genSignedCert (trimSuffix "-tls" $name) .ips .dns (int $.Values.tls.validityDays) $ca }}
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
{{- end }}

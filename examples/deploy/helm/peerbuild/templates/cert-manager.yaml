{{- if and .Values.tls.certManager.enabled (not .Values.tls.existingSecret) }}
{{- $name := .Release.Name }}
{{- $issuer := .Values.tls.certManager.issuerRef | default (dict "name" $name) }}
{{- if not .Values.tls.certManager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}-self-signed
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-ca
spec:
  isCA: true
  commonName: {{ $name }}-ca
  secretName: {{ $name }}-ca
  duration: 175200h
  privateKey: {rotationPolicy: Never}
  issuerRef: {name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ $name }}
spec:
  ca: {secretName: {{ $name }}-ca}
{{- end }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}
spec:
  secretName: {{ $name }}-tls
  commonName: {{ $name }}
  dnsNames: {{ include "peerbuild.dnsNames" . }}
  {{- with .Values.tls.extraIPAddresses }}
  ipAddresses: {{ toJson . }}
  {{- end }}
  usages: [digital signature, key encipherment, server auth]
  issuerRef: {{ toJson $issuer }}
{{- range list "client" "metrics" }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ $name }}-{{ . }}
spec:
  secretName: {{ $name }}-{{ . }}-tls
  commonName: {{ $name }}-{{ . }}
  usages: [digital signature, key encipherment, client auth]
  issuerRef: {{ toJson $issuer }}
{{- end }}
{{- end }}

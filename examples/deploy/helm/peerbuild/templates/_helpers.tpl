{{/* Selects all pods of the release. */}}
{{- define "peerbuild.selector" -}}
app.kubernetes.io/name: peerbuild
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "peerbuild.keySecret" -}}
{{ .Values.clusterKey.existingSecret | default (printf "%s-key" .Release.Name) }}
{{- end }}

{{- define "peerbuild.serverSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{- define "peerbuild.clientSecret" -}}
{{ .Values.tls.existingClientSecret | default (printf "%s-client-tls" .Release.Name) }}
{{- end }}

{{- define "peerbuild.metricsSecret" -}}
{{- if .Values.tls.existingSecret -}}
{{ required "set tls.existingMetricsSecret: with tls.existingSecret the chart cannot issue a certificate with the role metrics" .Values.tls.existingMetricsSecret }}
{{- else -}}
{{ .Values.tls.existingMetricsSecret | default (printf "%s-metrics-tls" .Release.Name) }}
{{- end }}
{{- end }}

{{- define "peerbuild.host" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The DNS names of the server certificate, as a JSON array. */}}
{{- define "peerbuild.dnsNames" -}}
{{- $host := include "peerbuild.host" . }}
{{- $names := list .Release.Name (trimSuffix ".svc" $host) $host (printf "%s.cluster.local" $host) "localhost" }}
{{- $names = append $names (printf "%s-http.%s.svc" .Release.Name .Release.Namespace) }}
{{- if include "peerbuild.hasUntrustedPool" . }}
{{- $names = append $names (printf "%s-untrusted.%s.svc" .Release.Name .Release.Namespace) }}
{{- end }}
{{- range .Values.registryNames }}{{ $names = append $names (regexReplaceAll ":[0-9]+$" . "") }}{{ end }}
{{- range (.Values.login).addresses }}{{ $names = append $names (regexReplaceAll "^tcp://|:[0-9]+$" . "") }}{{ end }}
{{- concat $names .Values.tls.extraDNSNames | toJson }}
{{- end }}

{{- define "peerbuild.hasUntrustedPool" -}}
{{- range .Values.pools }}{{ if .untrusted }}true{{ end }}{{ end }}
{{- end }}

{{/* Selects the pods that every client may connect to. Without other pods it omits the label, which older pods lack. */}}
{{- define "peerbuild.trustedSelector" -}}
{{ include "peerbuild.selector" . }}
{{- if or (.Values.login).enabled (include "peerbuild.hasUntrustedPool" .) }}
peerbuild/builds: trusted
{{- end }}
{{- end }}

{{/*
The effective values of each pool, as a JSON object. `name` is the name of the pool's workload. `builds` is trusted,
untrusted, or none for the pods with the CA's key.
*/}}
{{- define "peerbuild.pools" -}}
{{- if or .Values.untrusted .Values.coordinators.untrusted }}{{ fail "only a pool can be untrusted: set pools.NAME.untrusted" }}{{ end }}
{{- $overrides := merge (dict "default" dict) (deepCopy .Values.pools) }}
{{- if .Values.coordinators.replicas }}
  {{- $fixed := dict "kind" "StatefulSet" "slots" "0" "autoscaling" (dict "type" "none") }}
  {{- $_ := set $overrides "coordinator" (mergeOverwrite (deepCopy .Values.coordinators) $fixed) }}
{{- end }}
{{- range $name, $override := $overrides }}
  {{- if or (eq $name "login") (hasKey $override "login") }}
    {{- fail (printf "the pool %s cannot be named login or set login: only the pods of login.pool get the CA's key" $name) }}
  {{- end }}
{{- end }}
{{- if (.Values.login).enabled }}
  {{- if and .Values.login.issuer (not (and (.Values.dashboard).url .Values.login.addresses)) }}
    {{- fail "login.issuer needs dashboard.url, and login.addresses with the address at which people reach port 1234" }}
  {{- end }}
  {{- $fixed := dict "kind" "StatefulSet" "slots" "0" "autoscaling" (dict "type" "none") }}
  {{- $_ := set $overrides "login" (mergeOverwrite (dict "replicas" 2) (deepCopy (.Values.login.pool | default dict)) $fixed) }}
{{- end }}
{{- $pools := dict }}
{{- range $name, $override := $overrides }}
  {{- range $key := list "cacheBucket" "clusterKey" "networkPolicy" "service" "tls" }}
    {{- if hasKey $override $key }}
      {{- fail (printf "the pool %s sets %s, which would have no effect: it applies to the whole release, so set it at the top level" $name $key) }}
    {{- end }}
  {{- end }}
  {{- $pool := mergeOverwrite (deepCopy (omit $.Values "pools" "coordinators")) $override }}
  {{- $_ := set $pool "name" (eq $name "default" | ternary $.Release.Name (printf "%s-%s" $.Release.Name $name)) }}
  {{- $_ := set $pool "slots" (kindIs "invalid" $pool.slots | ternary "" (toString $pool.slots)) }}
  {{- /* Kubernetes wants strings here, and Helm would write a large number with an exponent. */}}
  {{- range $field := list "env" "annotations" "podAnnotations" "podLabels" "nodeSelector" }}
    {{- $strings := dict }}
    {{- range $key, $value := get $pool $field | default dict }}
      {{- $_ := set $strings $key (kindIs "string" $value | ternary $value (toJson $value)) }}
    {{- end }}
    {{- $_ := set $pool $field $strings }}
  {{- end }}
  {{- /* An upgrade with --reuse-values lacks the defaults of values that the old chart did not have. */}}
  {{- $_ := merge $pool (dict "config" "" "roles" dict "login" (dict "audience" "peerbuild" "ttl" "1h")) }}
  {{- $isUntrusted := (get ($.Values.pools | default dict) $name | default dict).untrusted }}
  {{- $_ := set $pool "builds" (eq $name "login" | ternary "none" (empty $isUntrusted | ternary "trusted" "untrusted")) }}
  {{- $_ := set $pool "config" (include "peerbuild.config" $pool) }}
  {{- $account := $pool.serviceAccount | default dict }}
  {{- $accountName := ($override.serviceAccount).name | default $account.name | default (empty $account.create | ternary "" $pool.name) }}
  {{- $_ := set $pool "serviceAccountName" $accountName }}
  {{- $_ := set $pool "autoscaled" (ne $pool.autoscaling.type "none") }}
  {{- $_ := set $pool "minimum" ($pool.autoscaled | ternary $pool.autoscaling.minReplicas $pool.replicas) }}
  {{- include "peerbuild.oneOf" (list "kind" $pool.kind "StatefulSet" "DaemonSet") }}
  {{- include "peerbuild.oneOf" (list "securityMode" $pool.securityMode "privileged" "userns" "rootless") }}
  {{- include "peerbuild.oneOf" (list "autoscaling.type" $pool.autoscaling.type "none" "hpa" "keda") }}
  {{- if and $pool.autoscaled (eq $pool.kind "DaemonSet") }}
    {{- fail "a DaemonSet cannot be autoscaled: set kind=StatefulSet or autoscaling.type=none" }}
  {{- end }}
  {{- if or $isUntrusted (and (eq $pool.builds "trusted") (include "peerbuild.admitsStrangers" $) (not (include "peerbuild.hasUntrustedPool" $))) }}
    {{- include "peerbuild.checkIsolation" $pool }}
  {{- end }}
  {{- $_ := set $pools $name $pool }}
{{- end }}
{{- toJson $pools }}
{{- end }}

{{/* The security context of a pool's container: what its securityMode needs, with each field of securityContext in its place. */}}
{{- define "peerbuild.securityContext" -}}
{{- $context := dict "privileged" true }}
{{- if eq .securityMode "rootless" }}
  {{- $context = dict "runAsNonRoot" true "runAsUser" 1000 "runAsGroup" 1000 }}
  {{- /* These would override the pod's. */}}
  {{- range keys (.podSecurityContext | default dict) }}{{ $_ := unset $context . }}{{ end }}
  {{- /* newuidmap and newgidmap need these two to set up the node's user namespace. */}}
  {{- $_ := set $context "allowPrivilegeEscalation" true }}
  {{- $_ := set $context "capabilities" (dict "drop" (list "ALL") "add" (list "SETUID" "SETGID")) }}
  {{- range list "seccompProfile" "appArmorProfile" }}{{ $_ := set $context . (dict "type" "Unconfined") }}{{ end }}
{{- end }}
{{- range $field, $value := .securityContext }}{{ $_ := set $context $field $value }}{{ end }}
{{- toYaml $context }}
{{- end }}

{{/* The same for its pods. */}}
{{- define "peerbuild.podSecurityContext" -}}
{{- $context := deepCopy (.podSecurityContext | default dict) }}
{{- if eq .securityMode "rootless" }}
  {{- /* With the default policy, every restart would change the owners and modes of the files in cached layers. */}}
  {{- range $field, $value := dict "fsGroup" 1000 "fsGroupChangePolicy" "OnRootMismatch" }}
    {{- if not (hasKey $context $field) }}{{ $_ := set $context $field $value }}{{ end }}
  {{- end }}
{{- else if hasKey $context "fsGroup" }}
  {{- fail "podSecurityContext.fsGroup would let a group read the cluster key, which a node refuses: remove it, or set securityMode=rootless" }}
{{- end }}
{{- toYaml $context }}
{{- end }}

{{/* Not empty if logins admit guests, or jobs that a rule marks as untrusted. */}}
{{- define "peerbuild.admitsStrangers" -}}
{{- if (.Values.login).enabled }}
{{- if .Values.login.guestScope }}true{{ end }}
{{- range .Values.login.rules }}{{ if or .untrusted (regexMatch "(^|/)(pr|run|guest)-" (.scope | default "")) }}true{{ end }}{{ end }}
{{- end }}
{{- end }}

{{/* Fails if a pool that runs untrusted builds does not keep them from its node, or from the machine's credentials. */}}
{{- define "peerbuild.checkIsolation" -}}
{{- $settings := printf "%s %s" (regexReplaceAll "(?m)^[ \t]*#.*$" .config "") (list .extraArgs .env .extraEnv | toJson) }}
{{- $settings = regexReplaceAll "(?i)(sandbox|metadata)\\W+(value\\W+)?false" $settings "" }}
{{- $problem := regexFind "(?i)network.?mode\\W+(value\\W+)?host|no.?process.?sandbox|allow.?cloud.?metadata" $settings }}
{{- if eq .securityMode "rootless" }}{{ $problem = "securityMode=rootless" }}{{ end }}
{{- if $problem }}
  {{- fail (printf "%s would run untrusted builds, and cannot isolate them with %s: remove that, or add a pool without it that has untrusted=true" .name $problem) }}
{{- end }}
{{- end }}

{{/* A pool's peerbuild.toml: its `config`, followed by the tables of `scopes` and `login`. */}}
{{- define "peerbuild.config" -}}
{{- .config }}
{{- range $pattern, $keys := .scopes }}
[scope.{{ quote $pattern }}]
{{- include "peerbuild.tomlKeys" $keys }}
{{- end }}
{{- if eq .builds "none" }}
[login]
ca-key = "/etc/peerbuild/ca/tls.key"
{{- include "peerbuild.tomlKeys" (dict "audience" .login.audience "ttl" .login.ttl) }}
{{- $optional := dict "issuer" .login.issuer "client-id" .login.clientID "oauth-scopes" .login.oauthScopes }}
{{- range $key, $value := merge $optional (dict "session-ttl" .login.sessionTTL "address" .login.addresses) }}
{{- if $value }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- if .login.clientSecret }}
client-secret-file = "/etc/peerbuild/oidc/client-secret"
{{- end }}
{{- with .login.guestScope }}
guest-scope = {{ quote . }}
{{- end }}
{{- range .login.rules }}
[[login.rule]]
{{- include "peerbuild.tomlKeys" . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The keys of a TOML table. toToml would write integers as floats. The values of a nested table become strings. */}}
{{- define "peerbuild.tomlKeys" -}}
{{- range $key, $value := . }}
{{- if kindIs "map" $value }}
{{- $pairs := list }}
{{- range $name, $text := $value }}
{{- $pairs = append $pairs (printf "%s = %s" (quote $name) (kindIs "string" $text | ternary $text (toJson $text) | quote)) }}
{{- end }}
{{ $key }} = { {{ join ", " $pairs }} }
{{- else }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "peerbuild.hasExternalCA" -}}
{{- if or .Values.tls.existingSecret (and .Values.tls.certManager.enabled .Values.tls.certManager.issuerRef) }}true{{ end }}
{{- end }}

{{- define "peerbuild.caSecret" -}}
{{- if include "peerbuild.hasExternalCA" . -}}
{{ required "set login.caSecret: the chart does not have the key of your certificate authority" .Values.login.caSecret }}
{{- else -}}
{{ .Values.login.caSecret | default (printf "%s-ca" .Release.Name) }}
{{- end }}
{{- end }}

{{/* Not empty if clients need the HTTP port: to pull saved images, or to log in. */}}
{{- define "peerbuild.clientsUseHTTP" -}}
{{- if or .Values.registryNames (.Values.login).enabled }}true{{ end }}
{{- end }}

{{/* Takes a list: the name of a value, the value, and the allowed values. */}}
{{- define "peerbuild.oneOf" -}}
{{- if not (has (index . 1) (slice . 2)) }}
  {{- fail (printf "%s is \"%v\", but must be one of: %s" (first .) (index . 1) (join ", " (slice . 2))) }}
{{- end }}
{{- end }}

{{/* The autoscaler's target for a pool: the given one, else the slots of the values or of `config`, else the CPU limit rounded up. */}}
{{- define "peerbuild.stepsPerPod" -}}
{{- $cpu := ((.resources).limits).cpu | default "" | toString }}
{{- $configured := regexFind "(?m)^[ \t]*(slots|max-parallelism)[ \t]*=[ \t]*[1-9][0-9]*" (.config | default "") | regexFind "[0-9]+" }}
{{- if hasSuffix "m" $cpu }}{{ $cpu = divf (trimSuffix "m" $cpu) 1000 }}{{ end }}
{{- coalesce .autoscaling.stepsPerPod .slots $configured $cpu | required "autoscaling needs resources.limits.cpu, slots or autoscaling.stepsPerPod" | ceil | int }}
{{- end }}

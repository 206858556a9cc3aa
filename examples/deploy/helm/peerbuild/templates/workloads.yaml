{{- /* The peer protocol of this version. Pods with another one cannot join, so a rolling update would split the cluster. */}}
{{- $protocol := "3" }}
{{- $pools := include "peerbuild.pools" . | fromJson }}
{{- $minimum := 0 }}
{{- $accepting := 0 }}
{{- $placementTimeout := .Values.placementTimeout }}
{{- range $pools }}
  {{- $minimum = add $minimum (eq .kind "DaemonSet" | ternary 2 .minimum) }}
  {{- if eq .builds "trusted" }}{{ $accepting = add $accepting (eq .kind "DaemonSet" | ternary 1 .minimum) }}{{ end }}
  {{- if .autoscaled }}{{ $placementTimeout = $placementTimeout | default "10m" }}{{ end }}
{{- end }}
{{- if and (not $accepting) (ne .Values.autoscaling.type "none") }}
  {{- fail "no pod would accept builds at autoscaling.minReplicas=0: set coordinators.replicas to 1 or more" }}
{{- end }}
{{- if eq $pools.default.builds "untrusted" }}
  {{- fail "the default pool runs the trusted builds: set untrusted=true in another pool" }}
{{- end }}
{{- range $component, $pool := $pools }}
{{- $hasCAKey := eq .builds "none" }}
{{- $selector := set (include "peerbuild.selector" $ | fromYaml) "app.kubernetes.io/component" $component }}
{{- $rootless := eq .securityMode "rootless" }}
{{- $stateful := eq .kind "StatefulSet" }}
{{- $live := lookup "apps/v1" .kind $.Release.Namespace .name }}
{{- if and $live (ne (dig "metadata" "annotations" "peerbuild/protocol" "" $live) $protocol) }}
  {{- $stop := printf "kubectl --namespace %s delete statefulset,daemonset --selector app.kubernetes.io/name=peerbuild,app.kubernetes.io/instance=%s --cascade=foreground" $.Release.Namespace $.Release.Name }}
  {{- fail (printf "the pods of %s have another peer protocol than this version, so all must stop before the upgrade. Run `%s`, which keeps the volume claims and Secrets but no emptyDir, and then upgrade again" .name $stop) }}
{{- end }}
{{- if .config }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .name }}
  labels: {{- toYaml $selector | nindent 4 }}
data:
  peerbuild.toml: {{ quote .config }}
{{- end }}
---
apiVersion: apps/v1
kind: {{ .kind }}
metadata:
  name: {{ .name }}
  labels: {{- toYaml $selector | nindent 4 }}
  annotations:
    {{- toYaml (merge (dict "peerbuild/chart-replicas" (toString .replicas) "peerbuild/protocol" $protocol) .annotations) | nindent 4 }}
spec:
  {{- if $stateful }}
  serviceName: {{ $.Release.Name }}-peers
  podManagementPolicy: Parallel
  {{- /* Repeating the live number avoids both a conflict with whoever has scaled the pool and a reset of it. */}}
  {{- $unchanged := eq (dig "metadata" "annotations" "peerbuild/chart-replicas" "" $live) (toString .replicas) }}
  {{- if and $live (or .autoscaled $unchanged) }}
  replicas: {{ $live.spec.replicas }}
  {{- else if not .autoscaled }}
  replicas: {{ .replicas }}
  {{- end }}
  {{- end }}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- toYaml (merge (dict "peerbuild/builds" .builds) $selector .podLabels) | nindent 8 }}
      {{- if .config }}{{ $_ := set .podAnnotations "checksum/config" (sha256sum .config) }}{{ end }}
      {{- with .podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- $needsToken := false }}
      {{- range .login.rules }}{{ if hasKey . "token-file" }}{{ $needsToken = $hasCAKey }}{{ end }}{{ end }}
      automountServiceAccountToken: {{ $needsToken }}
      # A Service named peerbuild would otherwise set variables that begin with PEERBUILD_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .drainSeconds 30 }}
      {{- range $key := list "imagePullSecrets" "serviceAccountName" "priorityClassName" "runtimeClassName" "schedulerName" "nodeSelector" "tolerations" "affinity" "dnsPolicy" "dnsConfig" "hostAliases" "initContainers" }}
      {{- with get $pool $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      {{- with .topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{ toYaml (set . "labelSelector" (.labelSelector | default (dict "matchLabels" $selector))) | indent 10 | trim }}
        {{- end }}
      {{- end }}
      {{- if eq .securityMode "userns" }}
      hostUsers: false
      {{- end }}
      {{- with include "peerbuild.podSecurityContext" . | fromYaml }}
      securityContext: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: node
          {{- if kindIs "map" .image }}
          {{- fail "image has no fields such as tag; set it to a complete image name, or set imageRepository" }}
          {{- else if .image }}
          image: {{ .image }}
          {{- else }}
          {{- $repository := required "set imageRepository to the place where you pushed the images" .imageRepository }}
          image: {{ $repository }}:{{ $.Chart.AppVersion }}{{ if $rootless }}-rootless{{ end }}
          {{- end }}
          imagePullPolicy: {{ .imagePullPolicy }}
          args:
            - node
            - --addr=unix:///run/peerbuild/peerbuild.sock
            {{- /* Frontend images and debug shells run at the node that a client connects to, even without slots. */}}
            {{- if not $hasCAKey }}
            - --addr=tcp://0.0.0.0:1234
            {{- end }}
            - --http=0.0.0.0:7980
            - --join={{ $.Release.Name }}-seeds:7946
            - --tlscacert=/etc/peerbuild/tls/ca.crt
            - --tlscert=/etc/peerbuild/tls/tls.crt
            - --tlskey=/etc/peerbuild/tls/tls.key
            - --drain-timeout={{ .drainSeconds }}s
            - --log-format=json
            {{- if $rootless }}
            - --root=/var/lib/peerbuild/rootless
            - --no-process-sandbox
            {{- else }}
            - --cluster-key-file=/etc/peerbuild/cluster/key
            {{- end }}
            {{- if .config }}
            - --config=/etc/peerbuild/config/peerbuild.toml
            {{- end }}
            {{- if and .slots (not $hasCAKey) }}
            - --slots={{ .slots }}
            {{- end }}
            {{- if include "peerbuild.hasUntrustedPool" $ }}
            - --untrusted-nodes=trust=untrusted
            {{- end }}
            {{- if eq .builds "untrusted" }}
            - --label=trust=untrusted
            {{- end }}
            {{- with .placementTimeout | default $placementTimeout }}
            - --placement-timeout={{ . }}
            {{- end }}
            {{- if le (int $minimum) 1 }}
            - --seed-timeout=0
            {{- end }}
            - --role-metrics=CN={{ $.Release.Name }}-metrics
            {{- range $flag, $key := dict "role-admin" "admin" "role-build" "build" "role-read" "read" "role-metrics" "metrics" "role-scope" "scopes" }}
            {{- range get $pool.roles $key | default list }}
            - {{ printf "--%s=%s" $flag . | quote }}
            {{- end }}
            {{- end }}
            {{- if .roles.scopes }}
            - --role-scope=/:CN={{ $.Release.Name }}-client
            {{- end }}
            {{- with .roles.default }}
            - --default-role={{ . }}
            {{- else }}
            {{- /* Among teams, no other certificate of the release's CA, such as the server's, may build in the root scope. */}}
            {{- $isForTeams := and ($.Values.login).enabled (not (include "peerbuild.hasExternalCA" $)) }}
            {{- /* An issuer from outside the release also signs the certificates of other applications. */}}
            {{- $hasSharedIssuer := and $.Values.tls.certManager.enabled $.Values.tls.certManager.issuerRef (not $.Values.tls.existingSecret) }}
            {{- if or $isForTeams $hasSharedIssuer .roles.build .roles.read .roles.metrics }}
            - --default-role=none
            - --role-build=CN={{ $.Release.Name }}-client
            {{- if or ($.Values.login).enabled (not $hasSharedIssuer) }}
            - --role-build=URI=peerbuild:client?*
            {{- end }}
            {{- else if not (regexMatch "(?i)roles|[-_]role" (toJson (list .config .env .extraArgs))) }}
            {{- /* The chart's own pattern for metrics must not lock out the other clients. */}}
            - --default-role=build
            {{- end }}
            {{- end }}
            {{- with ($.Values.dashboard).url }}
            - {{ printf "--page-url=%s" . | quote }}
            {{- end }}
            {{- range $.Values.registryNames }}
            - {{ printf "--registry-name=%s" . | quote }}
            {{- end }}
            {{- range .extraArgs }}
            - {{ quote . }}
            {{- end }}
            {{- /* Last, so that inherited extraArgs cannot give these pods slots. */}}
            {{- if $hasCAKey }}
            - --slots=0
            {{- end }}
          env:
            - name: PEERBUILD_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: {{ $stateful | ternary "metadata.name" "spec.nodeName" }}}
            {{- if $rootless }}
            # fsGroup makes a mounted Secret readable by the group, and a node refuses such a key file.
            - name: PEERBUILD_CLUSTER_KEY
              valueFrom:
                secretKeyRef: {name: {{ include "peerbuild.keySecret" $ }}, key: key}
            {{- end }}
            {{- $bucket := $.Values.cacheBucket | default dict }}
            {{- if $bucket.url }}
            {{- range $suffix, $key := dict "" "url" "_ENDPOINT" "endpoint" "_REGION" "region" "_MAX_SIZE" "maxSize" "_MAX_AGE" "maxAge" "_READ_ONLY" "readOnly" }}
            {{- with get $bucket $key }}
            - {name: PEERBUILD_CACHE_BUCKET{{ $suffix }}, value: {{ quote . }}}
            {{- end }}
            {{- end }}
            - name: PEERBUILD_CACHE_BUCKET_KEY
              valueFrom:
                secretKeyRef: {name: {{ required "set cacheBucket.keySecret to a Secret with the bucket's key" $bucket.keySecret }}, key: key}
            {{- range $name := empty $bucket.credentialsSecret | ternary list (list "AWS_ACCESS_KEY_ID" "AWS_SECRET_ACCESS_KEY") }}
            - name: {{ $name }}
              valueFrom:
                secretKeyRef: {name: {{ $bucket.credentialsSecret }}, key: {{ $name }}}
            {{- end }}
            {{- end }}
            {{- range $name, $value := .env }}
            - {name: {{ $name }}, value: {{ quote $value }}}
            {{- end }}
            {{- with .extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .envFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext: {{- include "peerbuild.securityContext" . | nindent 12 }}
          ports:
            {{- if not $hasCAKey }}
            - {name: api, containerPort: 1234}
            {{- end }}
            - {name: links, containerPort: 7946}
            - {name: gossip, containerPort: 7946, protocol: UDP}
            - {name: https, containerPort: 7980}
          # The probes need no client certificate. A node that is joining or draining is live, but not ready.
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 300
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 30
            timeoutSeconds: 20
          resources: {{- toYaml .resources | nindent 12 }}
          volumeMounts:
            - {name: root, mountPath: /var/lib/peerbuild}
            - {name: tls, mountPath: /etc/peerbuild/tls, readOnly: true}
            {{- if not $rootless }}
            - {name: key, mountPath: /etc/peerbuild/cluster, readOnly: true}
            {{- end }}
            {{- if .config }}
            - {name: config, mountPath: /etc/peerbuild/config, readOnly: true}
            {{- end }}
            {{- if $hasCAKey }}
            - {name: ca, mountPath: /etc/peerbuild/ca, readOnly: true}
            {{- if .login.clientSecret }}
            - {name: oidc, mountPath: /etc/peerbuild/oidc, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with .extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- with .extraContainers }}{{ toYaml . | nindent 8 }}{{ end }}
      volumes:
        - name: tls
          secret: {secretName: {{ include "peerbuild.serverSecret" $ }}, defaultMode: 256}
        {{- if not $rootless }}
        # Mode 0400: a node refuses a key that others can read.
        - name: key
          secret: {secretName: {{ include "peerbuild.keySecret" $ }}, defaultMode: 256}
        {{- end }}
        {{- if .config }}
        - name: config
          configMap: {name: {{ .name }}}
        {{- end }}
        {{- if $hasCAKey }}
        - name: ca
          secret: {secretName: {{ include "peerbuild.caSecret" $ }}, defaultMode: 256}
        {{- with .login.clientSecret }}
        - name: oidc
          secret: {secretName: {{ quote . }}, defaultMode: 256}
        {{- end }}
        {{- end }}
        {{- if not .persistence.enabled }}
        - name: root
          emptyDir: {}
        {{- else if not $stateful }}
        - name: root
          hostPath:
            path: {{ .persistence.hostPath | default (printf "/var/lib/peerbuild/%s/%s" $.Release.Namespace .name) }}
            type: DirectoryOrCreate
        {{- end }}
        {{- with .extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if and $stateful .persistence.enabled }}
  volumeClaimTemplates:
    - metadata:
        name: root
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .persistence.size }}}
  {{- end }}
{{- if $stateful }}
---
# Evictions drain one pod at a time, so that it can replicate its cache to the others.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .name }}
  labels: {{- toYaml $selector | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
{{- end }}
{{- end }}

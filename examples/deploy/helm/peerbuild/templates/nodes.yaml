apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: {{ .Release.Name }}}
  template:
    metadata:
      labels: {app: {{ .Release.Name }}}
    spec:
      automountServiceAccountToken: false
      # Else the service "peerbuild" would set variables that begin with PEERBUILD_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add .Values.drainSeconds 30 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: {{ .Release.Name }}}
      containers:
        - name: node
          image: {{ .Values.image }}
          args:
            - node
            - --addr=unix:///run/peerbuild/peerbuild.sock
            - --addr=tcp://0.0.0.0:1234
            - --http=0.0.0.0:7980
            - --join={{ .Release.Name }}-peers:7946
            - --cluster-key-file=/etc/peerbuild/cluster/key
            - --tlscacert=/etc/peerbuild/tls/ca.crt
            - --tlscert=/etc/peerbuild/tls/tls.crt
            - --tlskey=/etc/peerbuild/tls/tls.key
            - --slots={{ .Values.slots }}
            - --drain-timeout={{ .Values.drainSeconds }}s
            - --log-format=json
          {{- with .Values.env }}
          env:
            {{- range $name, $value := . }}
            - {name: {{ $name }}, value: {{ $value | quote }}}
            {{- end }}
          {{- end }}
          securityContext:
            privileged: true
          ports:
            - {name: api, containerPort: 1234}
            - {name: links, containerPort: 7946}
            - {name: gossip, containerPort: 7946, protocol: UDP}
            - {name: https, containerPort: 7980}
          # These two paths need no certificate. A node that drains is live and not ready.
          startupProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 2
            failureThreshold: 150
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: https, scheme: HTTPS}
            periodSeconds: 30
            timeoutSeconds: 20
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: root, mountPath: /var/lib/peerbuild}
            - {name: key, mountPath: /etc/peerbuild/cluster, readOnly: true}
            - {name: tls, mountPath: /etc/peerbuild/tls, readOnly: true}
      volumes:
        # Mode 0400: a node refuses a key that others can read.
        - name: key
          secret: {secretName: {{ .Values.keySecret }}, defaultMode: 256}
        - name: tls
          secret: {secretName: {{ .Values.tlsSecret }}, defaultMode: 256}
  volumeClaimTemplates:
    - metadata:
        name: root
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage }}}
---
# Nodes find each other by this name, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {app: {{ .Release.Name }}, role: peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: {{ .Release.Name }}}
  ports:
    - {name: links, port: 7946}
    - {name: gossip, port: 7946, protocol: UDP}
    - {name: https, port: 7980}
---
# Clients may come to any node. All connections of one build have to reach the same one.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
spec:
  sessionAffinity: ClientIP
  selector: {app: {{ .Release.Name }}}
  ports:
    - {name: api, port: 1234}
---
# One node drains at a time, so that others can take its results.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: {{ .Release.Name }}}

# Rendered from the chart by scripts/check-examples --update. docs/install.md says how to apply it.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: peerbuild
spec:
  podSelector:
    matchLabels: {app: peerbuild}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app: peerbuild}
      ports: [{port: 7946}, {port: 7946, protocol: UDP}]
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels: {"peerbuild-client":"true"}
      ports: [{port: 1234}]
    - from:
        - namespaceSelector:
            matchLabels: {kubernetes.io/metadata.name: monitoring}
      ports: [{port: 7980}]

---
# One node drains at a time, so that others can take its results.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: peerbuild
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: peerbuild}

---
# Nodes find each other by this name, before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: peerbuild-peers
  labels: {app: peerbuild, role: peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: peerbuild}
  ports:
    - {name: links, port: 7946}
    - {name: gossip, port: 7946, protocol: UDP}
    - {name: https, port: 7980}
---
# Clients may come to any node. All connections of one build have to reach the same one.
apiVersion: v1
kind: Service
metadata:
  name: peerbuild
spec:
  sessionAffinity: ClientIP
  selector: {app: peerbuild}
  ports:
    - {name: api, port: 1234}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: peerbuild
spec:
  serviceName: peerbuild-peers
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: peerbuild}
  template:
    metadata:
      labels: {app: peerbuild}
    spec:
      automountServiceAccountToken: false
      # Else the service "peerbuild" would set variables that begin with PEERBUILD_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 330
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: peerbuild}
      containers:
        - name: node
          image: registry.example/peerbuild:0.1.0
          args:
            - node
            - --addr=unix:///run/peerbuild/peerbuild.sock
            - --addr=tcp://0.0.0.0:1234
            - --http=0.0.0.0:7980
            - --join=peerbuild-peers:7946
            - --cluster-key-file=/etc/peerbuild/cluster/key
            - --tlscacert=/etc/peerbuild/tls/ca.crt
            - --tlscert=/etc/peerbuild/tls/tls.crt
            - --tlskey=/etc/peerbuild/tls/tls.key
            - --slots=4
            - --drain-timeout=300s
            - --log-format=json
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
            limits:
              memory: 8Gi
            requests:
              cpu: "4"
              memory: 8Gi
          volumeMounts:
            - {name: root, mountPath: /var/lib/peerbuild}
            - {name: key, mountPath: /etc/peerbuild/cluster, readOnly: true}
            - {name: tls, mountPath: /etc/peerbuild/tls, readOnly: true}
      volumes:
        # Mode 0400: a node refuses a key that others can read.
        - name: key
          secret: {secretName: peerbuild-key, defaultMode: 256}
        - name: tls
          secret: {secretName: peerbuild-tls, defaultMode: 256}
  volumeClaimTemplates:
    - metadata:
        name: root
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}

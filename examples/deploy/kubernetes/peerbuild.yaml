# Rendered from the chart by scripts/check-examples --update. See docs/how-to/deploy/kubernetes.md.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: peerbuild
  labels:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: peerbuild
      app.kubernetes.io/instance: peerbuild
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7946}, {port: 7946, protocol: UDP}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: peerbuild
              app.kubernetes.io/instance: peerbuild
    - ports: [{port: 1234}]
    - ports: [{port: 7980}]

---
# Evictions drain one pod at a time, so that it can replicate its cache to the others.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: peerbuild
  labels:
    app.kubernetes.io/component: default
    app.kubernetes.io/instance: peerbuild
    app.kubernetes.io/name: peerbuild
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: default
      app.kubernetes.io/instance: peerbuild
      app.kubernetes.io/name: peerbuild

---
# The client API.
apiVersion: v1
kind: Service
metadata:
  name: peerbuild
  labels:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
spec:
  type: ClusterIP
  sessionAffinity: ClientIP
  selector:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
  ports:
    - name: api
      port: 1234
      targetPort: api
---
# Metrics, the cluster's load and the dashboard, from any ready pod.
apiVersion: v1
kind: Service
metadata:
  name: peerbuild-http
  labels:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
spec:
  selector:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
  ports:
    - {name: https, port: 7980}
---
# Pods join through this cluster IP. The records of a headless Service would be stale in DNS caches for up to 30 s.
apiVersion: v1
kind: Service
metadata:
  name: peerbuild-seeds
  labels:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
  ports:
    - {name: links, port: 7946}
---
# A DNS name and a scrape target for each pod.
apiVersion: v1
kind: Service
metadata:
  name: peerbuild-peers
  labels:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
  ports:
    - {name: https, port: 7980}

---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: peerbuild
  labels:
    app.kubernetes.io/component: default
    app.kubernetes.io/instance: peerbuild
    app.kubernetes.io/name: peerbuild
  annotations:
    peerbuild/chart-replicas: "3"
    peerbuild/protocol: "3"
spec:
  serviceName: peerbuild-peers
  podManagementPolicy: Parallel
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/component: default
      app.kubernetes.io/instance: peerbuild
      app.kubernetes.io/name: peerbuild
  template:
    metadata:
      labels:
        app.kubernetes.io/component: default
        app.kubernetes.io/instance: peerbuild
        app.kubernetes.io/name: peerbuild
        peerbuild/builds: trusted
    spec:
      automountServiceAccountToken: false
      # A Service named peerbuild would otherwise set variables that begin with PEERBUILD_.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 330
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: default
              app.kubernetes.io/instance: peerbuild
              app.kubernetes.io/name: peerbuild
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      containers:
        - name: node
          image: registry.example/peerbuild:VERSION
          imagePullPolicy: IfNotPresent
          args:
            - node
            - --addr=unix:///run/peerbuild/peerbuild.sock
            - --addr=tcp://0.0.0.0:1234
            - --http=0.0.0.0:7980
            - --join=peerbuild-seeds:7946
            - --tlscacert=/etc/peerbuild/tls/ca.crt
            - --tlscert=/etc/peerbuild/tls/tls.crt
            - --tlskey=/etc/peerbuild/tls/tls.key
            - --drain-timeout=300s
            - --log-format=json
            - --cluster-key-file=/etc/peerbuild/cluster/key
            - --role-metrics=CN=peerbuild-metrics
            - --default-role=build
          env:
            - name: PEERBUILD_NODE_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          securityContext:
            privileged: true
          ports:
            - {name: api, containerPort: 1234}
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
          resources:
            limits:
              cpu: "2"
              memory: 4Gi
            requests:
              cpu: 200m
              memory: 1Gi
          volumeMounts:
            - {name: root, mountPath: /var/lib/peerbuild}
            - {name: tls, mountPath: /etc/peerbuild/tls, readOnly: true}
            - {name: key, mountPath: /etc/peerbuild/cluster, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: peerbuild-tls, defaultMode: 256}
        # Mode 0400: a node refuses a key that others can read.
        - name: key
          secret: {secretName: peerbuild-key, defaultMode: 256}
  volumeClaimTemplates:
    - metadata:
        name: root
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 20Gi}

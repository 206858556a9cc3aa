# Rendered from the chart by scripts/check-examples --update. See docs/how-to/deploy/kubernetes.md.
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: peerbuild
  labels:
    app.kubernetes.io/name: peerbuild
    app.kubernetes.io/instance: peerbuild
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: peerbuild
      app.kubernetes.io/instance: peerbuild
      app.kubernetes.io/component: peers
  endpoints:
    - port: https
      scheme: https
      path: /metrics
      tlsConfig:
        serverName: peerbuild.peerbuild.svc
        ca:
          secret: {name: peerbuild-metrics-tls, key: ca.crt}
        cert:
          secret: {name: peerbuild-metrics-tls, key: tls.crt}
        keySecret: {name: peerbuild-metrics-tls, key: tls.key}


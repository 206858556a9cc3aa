# Rendered from the chart by scripts/check-examples --update. docs/install.md says how to apply it.
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: peerbuild
spec:
  selector:
    matchLabels: {app: peerbuild, role: peers}
  endpoints:
    - port: https
      scheme: https
      path: /metrics
      tlsConfig:
        serverName: peerbuild
        ca:
          secret: {name: peerbuild-client-tls, key: ca.crt}
        cert:
          secret: {name: peerbuild-client-tls, key: tls.crt}
        keySecret: {name: peerbuild-client-tls, key: tls.key}


# Builds on a PeerBuild cluster with only a service account token. See "Build from a pod" in docs/how-to/deploy/kubernetes.md.
apiVersion: batch/v1
kind: Job
metadata:
  name: build
spec:
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      containers:
        - name: build
          image: registry.example/peerbuild:VERSION
          command:
            - sh
            - -ec
            - |
              peerbuild login https://peerbuild.peerbuild.svc:7980 --out /tmp/login \
                --tlscacert /var/run/secrets/peerbuild/ca.pem
              mkdir /tmp/context
              printf 'FROM busybox\nRUN echo hello\n' >/tmp/context/Dockerfile
              peerbuild build --addr tcp://peerbuild.peerbuild.svc:1234 --tlscacert /tmp/login/ca.pem \
                --tlscert /tmp/login/cert.pem --tlskey /tmp/login/key.pem /tmp/context
          volumeMounts:
            - {name: login, mountPath: /var/run/secrets/peerbuild, readOnly: true}
      volumes:
        - name: login
          projected:
            sources:
              - serviceAccountToken: {path: token, audience: peerbuild, expirationSeconds: 600}
              - configMap: {name: peerbuild-ca}

# Builds the workspace `source` on a PeerBuild cluster, pushes the image and returns its digest. It needs no privileges.
apiVersion: tekton.dev/v1
kind: Task
metadata:
  name: peerbuild
spec:
  params:
    - name: image
      type: string
      description: Name and tag to push
    - name: address
      type: string
      default: tcp://peerbuild.peerbuild.svc:1234
  workspaces:
    - name: source
    - name: certificate
      description: A Secret with ca.crt, tls.crt and tls.key of a client
      readOnly: true
    - name: docker-config
      description: A Secret with the config.json for the registry
      readOnly: true
  results:
    - name: IMAGE_DIGEST
  steps:
    - name: build
      image: registry.example/peerbuild:VERSION
      workingDir: $(workspaces.source.path)
      env:
        - {name: IMAGE, value: $(params.image)}
        - {name: BUILDKIT_HOST, value: $(params.address)}
        - {name: CERTIFICATE, value: $(workspaces.certificate.path)}
        - {name: DOCKER_CONFIG, value: $(workspaces.docker-config.path)}
        - {name: DIGEST_FILE, value: $(results.IMAGE_DIGEST.path)}
      script: |
        #!/bin/sh
        set -eu
        buildctl --tlsdir "$CERTIFICATE" build --frontend dockerfile.v0 --local context=. --local dockerfile=. \
          --output "type=image,name=$IMAGE,push=true" --metadata-file /tmp/metadata.json
        grep -F '"containerimage.digest"' /tmp/metadata.json | grep -o 'sha256:[0-9a-f]*' | tr -d '\n' >"$DIGEST_FILE"

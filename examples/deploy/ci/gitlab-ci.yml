# Builds on a PeerBuild cluster. The job needs no privileges, no Docker and no cache flags.
# Variables of the type "file": BUILDER_CA, BUILDER_CERT and BUILDER_KEY, the files of a client certificate.
image:
  name: registry.example/peerbuild:0.1.0
  entrypoint: [""]

variables:
  PEERBUILD_HOST: tcp://peerbuild.peerbuild.svc:1234

build:
  script:
    - mkdir -p ~/.docker
    - login=$(printf '%s:%s' "$CI_REGISTRY_USER" "$CI_REGISTRY_PASSWORD" | base64 -w0)
    - printf '{"auths":{"%s":{"auth":"%s"}}}' "$CI_REGISTRY" "$login" >~/.docker/config.json
    - >-
      peerbuild build --tlscacert "$BUILDER_CA" --tlscert "$BUILDER_CERT" --tlskey "$BUILDER_KEY"
      --tag "$CI_REGISTRY_IMAGE:$CI_COMMIT_SHORT_SHA" --push .

# Builds on a PeerBuild cluster. The job needs no privileges, no Docker and no cache flags.
# It logs in with its OIDC token; see docs/how-to/secure/roles.md. peerbuild-ca.pem is the certificate of the cluster's CA, in
# the repository.
image:
  name: registry.example/peerbuild:VERSION
  entrypoint: [""]

variables:
  PEERBUILD_HOST: tcp://peerbuild.peerbuild.svc:1234

build:
  id_tokens:
    PEERBUILD_ID_TOKEN:
      aud: peerbuild
  script:
    - peerbuild login https://peerbuild.peerbuild.svc:7980 --tlscacert peerbuild-ca.pem --out /tmp/login
    - mkdir -p ~/.docker
    - login=$(printf '%s:%s' "$CI_REGISTRY_USER" "$CI_REGISTRY_PASSWORD" | base64 -w0)
    - printf '{"auths":{"%s":{"auth":"%s"}}}' "$CI_REGISTRY" "$login" >~/.docker/config.json
    - >-
      peerbuild build --tlscacert /tmp/login/ca.pem --tlscert /tmp/login/cert.pem --tlskey /tmp/login/key.pem
      --tag "$CI_REGISTRY_IMAGE:$CI_COMMIT_SHORT_SHA" --push .

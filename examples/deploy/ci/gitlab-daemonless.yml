# Builds inside the job, without a cluster, and keeps the cache in the project's registry. The runner must start the container
# privileged, or with unconfined seccomp and AppArmor profiles; see docs/how-to/build/ci.md.
build:
  image:
    name: registry.example/peerbuild:VERSION-rootless
    entrypoint: [""]
  variables:
    BUILDKITD_FLAGS: --oci-worker-no-process-sandbox
  script:
    - |
      mkdir -p ~/.docker
      login=$(printf '%s:%s' "$CI_REGISTRY_USER" "$CI_REGISTRY_PASSWORD" | base64 -w0)
      printf '{"auths":{"%s":{"auth":"%s"}}}' "$CI_REGISTRY" "$login" >~/.docker/config.json
      buildctl-daemonless.sh build --frontend dockerfile.v0 --local context=. --local dockerfile=. \
        --import-cache "type=registry,ref=$CI_REGISTRY_IMAGE:cache" \
        --export-cache "type=registry,ref=$CI_REGISTRY_IMAGE:cache,mode=max" \
        --output "type=image,name=$CI_REGISTRY_IMAGE:$CI_COMMIT_SHORT_SHA,push=true"

# Sourced by scripts/test-platforms: the image as the image of a CI job, with docs/how-to/build/ci.md and examples/deploy/ci.

# Makes the host's home directory a checkout whose only step needs the network, and writes a random ID.
check_out() { # HOST [BASE_IMAGE]
    home=$work/hosts/$1/home
    rm -f "$home/image.tar"
    printf 'FROM %s\nRUN wget -qO- http://www.example | grep reachable && cat /proc/sys/kernel/random/uuid >/id\n' \
        "${2:-busybox}" >"$home/Dockerfile"
}

last_layer() { skopeo inspect "oci-archive:$home/image.tar" | jq -er '.Layers[1]'; }

builds_twice_with_one_result() { # HOST NUMBER
    local first
    check_out "$1"
    follow "$1" build/ci "Build without a cluster" "$2"
    first=$(last_layer)
    check_out "$1"
    follow "$1" build/ci "Build without a cluster" "$2"
    [ "$(last_layer)" = "$first" ]
}

one_shot() { # HOST
    builds_twice_with_one_result "$1" 1
    # Only the mirror has this image.
    check_out "$1" absent.example/library/busybox
    printf '[registry."absent.example"]\nmirrors = ["registry.example"]\n' >"$home/mirror.toml"
    on "$1" docker run --rm --privileged -v "$home:/src" -v "$home/mirror.toml:/etc/peerbuild/peerbuild.toml" \
        registry.example/peerbuild:VERSION build /src
}

start_daemonless() { # HOST DOCKER_FLAG...
    on "$1" docker run --privileged -v "$home:/src" --entrypoint buildctl-daemonless.sh "${@:2}" \
        registry.example/peerbuild:VERSION build --frontend dockerfile.v0 --local context=/src --local dockerfile=/src
}

daemonless() { # HOST
    check_out "$1"
    follow "$1" build/ci "Replace BuildKit's image"
    last_layer
    printf 'FROM scratch\nCOPY absent /\n' >"$home/Dockerfile"
    if start_daemonless "$1" --rm -e BUILDKITD_FLAGS=--oci-worker-snapshotter=native 2>"$work/progress"; then
        fail "the job succeeded although its build failed"
    fi
    tee /dev/stderr <"$work/progress" | grep '^error: failed to solve'
    grep -F 'oci-worker-snapshotter has no effect' "$work/progress"
}

logs_contain() { on "$1" docker logs "$2" 2>&1 | grep -E "$3"; } # HOST CONTAINER PATTERN

daemonless_failures() { # HOST
    check_out "$1"
    if start_daemonless "$1" --rm -e BUILDKITD_FLAGS=--containerd-worker=true 2>"$work/progress"; then
        fail "the job succeeded without a node"
    fi
    tee /dev/stderr <"$work/progress" | grep -F 'buildkitd exited'
    # The script is PID 1, which has no default action for signals.
    printf 'FROM busybox\nRUN echo started && sleep 600\n' >"$home/Dockerfile"
    start_daemonless "$1" --detach --name cancelled
    await 120 "the step" logs_contain "$1" cancelled '[0-9] started'
    on "$1" docker stop --time 60 cancelled
    [ "$(on "$1" docker wait cancelled)" = 143 ]
}

# Runs Tests/System/Platforms/job, as a privileged job or as one in an ordinary pod.
buildkit_job() { # HOST TAG DOCKER_FLAG...
    on "$1" docker run --rm -v "$repository/Tests/System/Platforms/job:/job:ro" --entrypoint /job "${@:3}" \
        "registry.example/peerbuild:$2"
}

pipelines() { # HOST TAG DOCKER_FLAG...
    on "$1" docker run --rm -v "$repository/Tests/System/Platforms/pipelines:/pipelines:ro" --entrypoint /pipelines "${@:3}" \
        "registry.example/peerbuild:$2" | tee "$work/pipelines"
    detail "$(grep -c '^ok: ' "$work/pipelines") passed"
}

read_only_job() { # HOST
    check_out "$1"
    on "$1" docker run --rm --privileged --read-only --tmpfs /tmp --tmpfs /run/buildkit -v "$home:/src" --entrypoint sh \
        registry.example/peerbuild:VERSION -ec '
        buildkitd &
        buildctl --wait --timeout 60 build --frontend dockerfile.v0 --local context=/src --local dockerfile=/src'
}

rootless_one_shot() {
    start_docker jobs 14 2
    chmod 755 "$work/hosts/jobs/home"
    builds_twice_with_one_result jobs 2
}

# Prints the only literal block of an example, which is its script.
script_of() { sed '1,/[-:] |$/d' "$repository/examples/deploy/ci/$1"; }

# As GitLab's Docker executor does, this passes the script to a shell on standard input.
run_gitlab_job() { # COMMIT
    script_of gitlab-daemonless.yml | on jobs docker run --rm -i --entrypoint '' -v "$home:/builds:ro" -w /builds \
        --security-opt seccomp=unconfined --security-opt apparmor=unconfined \
        -e BUILDKITD_FLAGS=--oci-worker-no-process-sandbox -e CI_REGISTRY=registry.example -e CI_REGISTRY_USER=user \
        -e CI_REGISTRY_PASSWORD=password -e CI_REGISTRY_IMAGE=registry.example/gitlab -e "CI_COMMIT_SHORT_SHA=$1" \
        registry.example/peerbuild:VERSION-rootless sh -e
}

gitlab_daemonless() {
    local commit
    check_out jobs
    for commit in first second; do
        run_gitlab_job $commit
        on jobs docker run --rm "registry.example/gitlab:$commit" cat /id >"$work/$commit.id"
    done
    cmp "$work/first.id" "$work/second.id"
}

rootless_shell() {
    check_out jobs
    on jobs docker run --rm --privileged -v "$home:/src:ro" --entrypoint sh registry.example/peerbuild:VERSION-rootless -ec '
        rootlesskit buildkitd &
        buildctl --addr unix:///run/user/1000/buildkit/buildkitd.sock --wait --timeout 60 \
            build --frontend dockerfile.v0 --local context=/src --local dockerfile=/src'
}

tekton_task() {
    check_out jobs
    on jobs examples/deploy/make-certificates certificates localhost
    on jobs docker run -d --privileged --network host --name node -v "$home/certificates/node:/tls" \
        registry.example/peerbuild:VERSION node --addr tcp://0.0.0.0:1234 --addr unix:///run/peerbuild/peerbuild.sock \
        --tlscacert /tls/ca.crt --tlscert /tls/tls.crt --tlskey /tls/tls.key
    await 60 "the node" has_members 1 on jobs docker exec node
    on jobs docker run --rm --network host --entrypoint sh -v "$home:/workspace" -w /workspace \
        -e IMAGE=registry.example/tekton:1 -e BUILDKIT_HOST=tcp://localhost:1234 -e CERTIFICATE=certificates/client \
        -e DIGEST_FILE=digest registry.example/peerbuild:VERSION -c "$(script_of tekton-task.yaml)"
    on jobs docker run --rm "registry.example/tekton@$(cat "$home/digest")" cat /id
}

test_jobs() {
    scenario "Jobs: the rootless image builds a directory, and keeps its cache on a volume" rootless_one_shot
    scenario "Jobs: GitLab's daemonless job pushes, and the next one uses its cache" gitlab_daemonless
    scenario "Jobs: a shell starts buildkitd as in BuildKit's rootless image" rootless_shell
    scenario "Jobs: buildctl-daemonless.sh reports a node that fails, and stops on SIGTERM" daemonless_failures jobs
    scenario "Jobs: the Tekton step pushes over TLS, and returns the digest" tekton_task
    scenario "Jobs: pipelines for BuildKit's image run unchanged" pipelines jobs VERSION --privileged
    scenario "Jobs: pipelines for BuildKit's rootless image run unchanged" pipelines jobs VERSION-rootless \
        --security-opt seccomp=unconfined --security-opt apparmor=unconfined -e BUILDKITD_FLAGS=--oci-worker-no-process-sandbox
}

job_has_ended() { in_namespace get "job/$1" -o jsonpath='{.status.conditions[*].type}' | grep -E 'Complete|Failed'; }

await_job() { # NAME
    await 300 "the job" job_has_ended "$1"
    in_namespace logs "job/$1"
    job_has_ended "$1" | grep Complete
}

daemonless_job() { # TAG SECURITY_CONTEXT [BUILDKITD_FLAGS]
    reset_kubernetes
    kube create namespace peerbuild
    await 60 "the service account" in_namespace get serviceaccount default
    check_out client
    in_namespace create configmap context --from-file "$home/Dockerfile"
    in_namespace apply -f - <<END
apiVersion: batch/v1
kind: Job
metadata: {name: build}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: build
          image: registry.example/peerbuild:$1
          command: [buildctl-daemonless.sh, build, --frontend=dockerfile.v0, --local=context=/src, --local=dockerfile=/src]
          args: ["--output=type=image,name=registry.example/job:$1,push=true"]
          env: [{name: BUILDKITD_FLAGS, value: "${3:-}"}]
          securityContext: $2
          volumeMounts: [{name: context, mountPath: /src}]
      volumes: [{name: context, configMap: {name: context}}]
END
    await_job build
    on network skopeo inspect "docker://registry.example/job:$1"
}

test_kubernetes_job() {
    ensure_kubernetes
    scenario "Kubernetes: a privileged Job builds with buildctl-daemonless.sh" daemonless_job VERSION '{privileged: true}'
    scenario "Kubernetes: a rootless Job builds with buildctl-daemonless.sh" daemonless_job VERSION-rootless \
        '{seccompProfile: {type: Unconfined}, runAsNonRoot: true}' --oci-worker-no-process-sandbox
}

# Sourced by scripts/test-platforms: the cache bucket, with a pool on Kubernetes and with buildx's docker-container driver.

# Starts an empty MinIO, and gives the commands of a host its variables and the key.
start_bucket() { # HOST PORT
    mkdir -p "$work/minio-$2/builds" "$work/bucket"
    daemon network env MINIO_ROOT_USER=test MINIO_ROOT_PASSWORD=test-secret MINIO_BROWSER=off MINIO_UPDATE=off \
        "$cache/minio/bin/minio" server --address ":$2" "$work/minio-$2"
    await 60 "MinIO" on network curl -f "http://127.0.0.1:$2/minio/health/cluster"
    (umask 077 && "$peerbuild" keygen >"$work/hosts/$1/home/bucket.key")
    variables=(AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret AWS_REGION=us-east-1 "AWS_ENDPOINT_URL=http://$subnet.1:$2")
    cat >"$work/bucket/Dockerfile" <<END
FROM busybox AS step
RUN --mount=type=cache,target=/cache tee /layer /cache/file </proc/sys/kernel/random/uuid
ARG COMMIT
RUN --mount=type=cache,target=/cache cp /cache/file /mount && cat /proc/sys/kernel/random/uuid >/last
FROM scratch
COPY --from=step /layer /mount /last /
END
}

build_commit() { on "$1" docker buildx build --build-arg "COMMIT=$2" --output "$work/bucket-$3" "$work/bucket"; } # HOST COMMIT OUTPUT

is_warm() { # HOST
    build_commit "$1" 1 same
    diff -r "$work/bucket-first" "$work/bucket-same"
    build_commit "$1" 2 next
    cmp "$work/bucket-first/layer" "$work/bucket-next/mount"
}

scale_to_zero() {
    reset_kubernetes
    start_bucket client 9000
    follow client deploy/cache-bucket "Run a pool without volumes on Kubernetes" 1
    await 60 "three members" has_pods 3
    [ -z "$(in_namespace get pvc --no-headers)" ]
    build_through_service
    build_commit client 1 first
    follow client deploy/cache-bucket "Run a pool without volumes on Kubernetes" 2
    await 60 "three members" has_pods 3
    is_warm client
}

test_kubernetes_bucket() {
    ensure_kubernetes
    scenario "Kubernetes: a pool without volumes scales 3 -> 0 -> 3 and stays warm" scale_to_zero
}

replace_builder() {
    start_docker runner 19
    start_bucket runner 9001
    follow runner deploy/cache-bucket "Use it with buildx's docker-container driver" 1
    build_commit runner 1 first
    follow runner deploy/cache-bucket "Use it with buildx's docker-container driver" 2
    follow runner deploy/cache-bucket "Use it with buildx's docker-container driver" 1
    is_warm runner
}

test_bucket() { scenario "Docker: a new builder of buildx has the cache of the removed one" replace_builder; }

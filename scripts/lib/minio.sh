# shellcheck shell=bash
# Sourced after cluster.sh: an S3 server with the bucket `cache`. Its port is fixed, so start it in a network namespace.

export AWS_ACCESS_KEY_ID=sample AWS_SECRET_ACCESS_KEY=sample-password AWS_REGION=us-east-1 AWS_ENDPOINT_URL=http://127.0.0.1:9000

# s3 PATH [CURL-OPTION...]
s3() {
    curl -fsS --max-time 60 --aws-sigv4 aws:amz:$AWS_REGION:s3 --user $AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY \
        --header "x-amz-content-sha256: $(sha256sum </dev/null | cut -c -64)" "$AWS_ENDPOINT_URL/cache$1" "${@:2}"
}

need_minio() { need_program PEERBUILD_TEST_MINIO minio minio-server; }

# start_minio DIRECTORY: runs the server until stop_minio.
start_minio() {
    HOME=$1 MINIO_ROOT_USER=$AWS_ACCESS_KEY_ID MINIO_ROOT_PASSWORD=$AWS_SECRET_ACCESS_KEY MINIO_BROWSER=off \
        "$PEERBUILD_TEST_MINIO" server --address 127.0.0.1:9000 "$1/minio" >"$1/minio.log" 2>&1 &
    minio=$!
    s3 '' -X PUT --retry 60 --retry-delay 1 --retry-all-errors 2>/dev/null || fail "MinIO did not start: $(cat "$1/minio.log")"
}

stop_minio() {
    if [ -n "${minio:-}" ] && kill "$minio"; then wait "$minio" || true; fi
}

#!/bin/bash
# oras 1.2.3 (conda-forge): `oras copy --recursive` fails on an index whose attestation names its image as `subject`.
#
# One would guess: `--recursive` copies what a plain copy does, and the referrers too.
# What happens: the plain copy has the index, the image and the attestation. With `--recursive`, oras takes the
# attestation for the root of the graph, never copies the index, and then fails to tag it: "not found", exit code 1.
# Why it matters: BuildKit writes attestations in this form with `oci-artifact=true`. The error reads as if the source
# had lost the index. A registry without the referrers API hides the problem, so it appears when one gains that API.
# Source: oras-project/oras#1728 describes it for referrers outside the index.
set -euo pipefail
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
cd "$tmp"
micromamba create -q -y -p "$tmp/env" -c conda-forge oras=1.2.3 jq >/dev/null
export PATH=$tmp/env/bin:$PATH DOCKER_CONFIG=$tmp/docker

mkdir -p source/blobs/sha256
echo '{"imageLayoutVersion":"1.0.0"}' >source/oci-layout
# Stores standard input, and prints its descriptor.
store() { # TYPE
    cat >blob
    local sum
    sum=$(sha256sum blob | cut -c1-64)
    jq -n --arg type "application/vnd.$1+json" --arg digest "sha256:$sum" --argjson size "$(wc -c <blob)" \
        '{mediaType: $type, $digest, $size}'
    mv blob "source/blobs/sha256/$sum"
}
document() { # TYPE FIELDS
    jq -n "{schemaVersion: 2, mediaType: \"application/vnd.oci.image.$1.v1+json\", $2}" | store "oci.image.$1.v1"
}
config=$(echo '{"os":"linux","architecture":"amd64","rootfs":{"type":"layers","diff_ids":[]}}' | store oci.image.config.v1)
empty=$(printf '{}' | store oci.empty.v1)
image=$(document manifest "config: $config, layers: []")
attestation=$(document manifest "artifactType: \"application/vnd.docker.attestation.manifest.v1+json\",
    config: $empty, layers: [$empty], subject: $image")
index=$(document index "manifests: [$image, $attestation]")
jq -n "{schemaVersion: 2, manifests: [$index + {annotations: {\"org.opencontainers.image.ref.name\": \"1\"}}]}" >source/index.json

copy() { oras copy --from-oci-layout source:1 --to-oci-layout "$@" 2>&1 | tail -1; }
plain=$(copy plain:1) recursive=$(copy recursive:1 --recursive) && status=0 || status=$?
echo "Plain: $plain"
echo "Recursive (exit code $status): $recursive"
if [[ $plain == "Digest: "* && $status == 1 && $recursive == *"index.v1+json: not found" ]]; then
    echo "As found."
else
    echo "This has changed."
    exit 1
fi

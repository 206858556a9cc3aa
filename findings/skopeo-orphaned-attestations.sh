#!/bin/bash
# skopeo 1.22.0 (conda-forge): a copy with another compression keeps an image's attestations, but no reader finds them.
#
# One would guess: `skopeo copy --all` changes the digests of manifests when it compresses layers anew, and writes the index
# again with the new ones; so provenance and SBOM still belong to their image, or the copy fails.
# What happens: an index links an attestation to its image by the annotation `vnd.docker.reference.digest`. skopeo copies the
# annotation as it is, so it names a manifest that the new index does not have. The exit code is 0, without a warning.
# `docker buildx imagetools inspect` 0.34.1 shows the SBOM of the original, and none of the copy.
# Why it matters: a mirror that converts images to zstd seems to hold all attestations, and policies that ask for one deny the
# image. A builder has to make each compression itself and attest that. `--preserve-digests` forbids such a copy.
# Source: the annotation is in BuildKit's "Image attestation storage"; skopeo-copy(1) says nothing of it.
set -euo pipefail
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
cd "$tmp"
micromamba create -q -y -p "$tmp/env" -c conda-forge skopeo=1.22.0 docker-buildx=0.34.1 jq >/dev/null
# What the programs remember stays in here.
export PATH=$tmp/env/bin:$PATH _CONTAINERS_ROOTLESS_UID=1000 XDG_DATA_HOME=$tmp/data DOCKER_CONFIG=$tmp/docker

# describe FILE TYPE: stores a blob and prints its descriptor.
mkdir -p attested/blobs/sha256
describe() {
    local hex
    hex=$(sha256sum "$1" | cut -c1-64)
    cp "$1" "attested/blobs/sha256/$hex"
    jq -nc --arg type "$2" "{mediaType: \$type, digest: \"sha256:$hex\", size: $(wc -c <"$1")}"
}
oci=application/vnd.oci.image
# manifest OS ARCHITECTURE UNCOMPRESSED-FILE LAYER: a manifest of one layer, as an entry of an index.
manifest() {
    local platform="os: \"$1\", architecture: \"$2\""
    jq -n "{$platform, rootfs: {type: \"layers\", diff_ids: [\"sha256:$(sha256sum "$3" | cut -c1-64)\"]}}" >config
    jq -n "{schemaVersion: 2, mediaType: \"$oci.manifest.v1+json\", config: $(describe config $oci.config.v1+json),
        layers: [$4]}" >manifest
    describe manifest $oci.manifest.v1+json | jq -c ".platform = {$platform}"
}
echo program >app
tar -cf files app
gzip -nk files
image=$(manifest linux amd64 files "$(describe files.gz $oci.layer.v1.tar+gzip)")
spdx=https://spdx.dev/Document
jq "{_type: \"https://in-toto.io/Statement/v0.1\", predicateType: \"$spdx\",
    subject: [{name: \"app\", digest: {sha256: .digest[7:]}}], predicate: {name: \"app\"}}" <<<"$image" >sbom
statement=$(describe sbom application/vnd.in-toto+json | jq ".annotations[\"in-toto.io/predicate-type\"] = \"$spdx\"")
attestation=$(manifest unknown unknown sbom "$statement" | jq ".annotations = {
    \"vnd.docker.reference.type\": \"attestation-manifest\", \"vnd.docker.reference.digest\": ($image).digest}")
jq -n "{schemaVersion: 2, mediaType: \"$oci.index.v1+json\", manifests: [$image, $attestation]}" >index
describe index $oci.index.v1+json |
    jq '{schemaVersion: 2, manifests: [.annotations["org.opencontainers.image.ref.name"] = "1"]}' >attested/index.json
echo '{"imageLayoutVersion":"1.0.0"}' >attested/oci-layout

skopeo copy -q --insecure-policy --all --dest-compress-format zstd --dest-force-compress-format oci:attested:1 oci:zstd:1
look() {
    skopeo inspect --raw "oci:$1:1" | jq -j '.manifests |
        "\(length) manifests, linked: \(.[1].annotations["vnd.docker.reference.digest"] == .[0].digest), SBOM of "'
    docker-buildx imagetools inspect --format '{{json .SBOM}}' "oci-layout://$tmp/$1:1" | jq -r '.SPDX.name // "nothing"'
}
original=$(look attested) copy=$(look zstd)
echo "The original: $original"
echo "The copy: $copy"
if [ "$original; $copy" != "2 manifests, linked: true, SBOM of app; 2 manifests, linked: false, SBOM of nothing" ]; then
    echo "This has changed."
    exit 1
fi
echo "As found."

#!/bin/bash
# Trivy 0.70.0 (conda-forge): a package stays in the list after a later layer has replaced its directory with a link.
#
# One would guess: a scanner lists the packages of the unpacked image. An entry that is no directory replaces a
# directory of a lower layer with all its files, and needs no whiteout (OCI image-spec, "Changeset over existing files").
# What happens: Trivy drops a lower layer's package for a whiteout, but not for the link. It lists both the old and the
# new version. Syft 1.44.0 lists only the new one.
# Why it matters: pnpm makes `node_modules/NAME` a link. An image that changes to it in a later layer is reported with
# versions that it does not have.
set -euo pipefail
tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
cd "$tmp"
micromamba create -q -y -p "$tmp/env" -c conda-forge trivy=0.70.0 syft=1.44.0 jq >/dev/null
export PATH=$tmp/env/bin:$PATH XDG_CACHE_HOME=$tmp/cache SYFT_CHECK_FOR_APP_UPDATE=false

mkdir -p 1/node_modules/example 2/node_modules/.store/example
echo '{"name":"example","version":"1.0.0"}' >1/node_modules/example/package.json
echo '{"name":"example","version":"2.0.0"}' >2/node_modules/.store/example/package.json
ln -s .store/example 2/node_modules/example
for layer in 1 2; do tar -C $layer -cf $layer.tar node_modules; done
sha256sum 1.tar 2.tar | jq -Rn '{architecture: "amd64", os: "linux", config: {},
    rootfs: {type: "layers", diff_ids: [inputs | "sha256:" + .[:64]]}}' >config.json
echo '[{"Config":"config.json","RepoTags":["example:1"],"Layers":["1.tar","2.tar"]}]' >manifest.json
tar -cf image.tar manifest.json config.json 1.tar 2.tar

versions() { jq -r '[.components[] | select(.name == "example" and .type == "library") | .version] | unique | join(" ")'; }
by_trivy=$(trivy image --quiet --offline-scan --skip-version-check --format cyclonedx --input image.tar | versions)
by_syft=$(syft -q docker-archive:image.tar -o cyclonedx-json | versions)
echo "Trivy lists: $by_trivy"
echo "Syft lists: $by_syft"
if [ "$by_trivy, $by_syft" = "1.0.0 2.0.0, 2.0.0" ]; then
    echo "As found."
else
    echo "This has changed."
    exit 1
fi

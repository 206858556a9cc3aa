#!/bin/bash
# crane 0.21.6 (conda-forge): a new label costs an image the start interval of its health check, and its inline build cache.
#
# One would guess: `crane mutate --label` adds a label and leaves the rest of the config alone; at least the health check,
# which crane knows and keeps.
# What happens: crane reads the config into a structure of its own and writes that. Its health check has no `StartInterval`
# (`HEALTHCHECK --start-interval`, Docker 25), so the check stays and loses this one setting. `moby.buildkit.cache.v0`, the
# records of `--cache-to type=inline`, goes too. The exit code is 0, without a warning. `crane copy` keeps both.
# Why it matters: a pipeline that stamps images after the build changes how containers start, and the next build finds nothing
# with `--cache-from`. A tool that changes a config has to carry the fields that it does not know.
# Source: the Dockerfile reference has the option; crane's help names no loss.
set -euo pipefail
tmp=$(mktemp -d)
trap 'kill "${registry:-}" 2>/dev/null; rm -rf "$tmp"' EXIT
cd "$tmp"
micromamba create -q -y -p "$tmp/env" -c conda-forge crane=0.21.6 jq >/dev/null
export PATH=$tmp/env/bin:$PATH DOCKER_CONFIG=$tmp/docker

crane registry serve --address 127.0.0.1:0 2>log &
registry=$!
for _ in $(seq 100); do grep -q 'serving on port' log && break || sleep 0.1; done
repository=127.0.0.1:$(grep -oP 'serving on port \K[0-9]+' log)/app

# An archive as `docker save` writes it. The records of the cache are an empty list, in base64.
tar -cf layer.tar log
jq -n --arg layer "sha256:$(sha256sum layer.tar | cut -c1-64)" '{os: "linux", architecture: "amd64",
    rootfs: {type: "layers", diff_ids: [$layer]}, "moby.buildkit.cache.v0": "W10=",
    config: {Healthcheck: {Test: ["CMD", "/ready"], StartPeriod: 60000000000, StartInterval: 1000000000}}}' >config.json
echo '[{"Config":"config.json","RepoTags":["app:built"],"Layers":["layer.tar"]}]' >manifest.json
tar -cf saved.tar manifest.json config.json layer.tar
{
    crane push saved.tar "$repository:built"
    crane copy "$repository:built" "$repository:copied"
    crane mutate "$repository:built" --label stage=released --tag "$repository:labelled"
} >output 2>&1 || { cat output; exit 1; }

fields() { crane config "$repository:$1" | jq -r '(.config.Healthcheck | keys) + (keys | map(select(test("cache")))) | join(" ")'; }
copied=$(fields copied) labelled=$(fields labelled)
echo "Copied: $copied"
echo "Labelled: $labelled"
if [ "$copied; $labelled" = "StartInterval StartPeriod Test moby.buildkit.cache.v0; StartPeriod Test" ]; then
    echo "As found."
else
    echo "This has changed."
    exit 1
fi

# Sourced by scripts/test-platforms and `scripts/soak registry-clients`: pulls of saved images from nodes with mutual TLS.

own_registry=peerbuild.example:7980

start_saving_node() { # NAME NUMBER [FLAG...]
    local files=$work/ca/node
    start_host "$1" "$2"
    daemon "$1" "$peerbuild" node --name "$1" --bind "$subnet.$2:7946" --join "$subnet.31:7946" \
        --cluster-key-file "$work/key" --addr tcp://0.0.0.0:1234 --http 0.0.0.0:7980 --registry-name $own_registry \
        --tlscacert "$files/ca.pem" --tlscert "$files/cert.pem" --tlskey "$files/key.pem" "${@:3}"
}

# The Docker host `puller` builds in the scope shop/main at the node `builder`, and pulls from the node `server`, which
# runs no steps. $work/bin must be in the PATH.
start_saving_cluster() {
    local create
    (umask 077 && "$peerbuild" keygen >"$work/key")
    "$peerbuild" cert init --ca-dir "$work/ca" peerbuild.example "$subnet".{31,32,33}
    create=$("$peerbuild" cert issue --ca-dir "$work/ca" --name ci --role build --scope shop/main --out "$work/ci" \
        --addr "tcp://$subnet.31:1234")
    start_saving_node builder 31
    start_saving_node spare 32 --slots 0
    start_saving_node server 33 --slots 0
    start_docker puller 34
    on puller cp "$work/ci/ca.pem" .
    # The documentation's commands leave out the flags of the connection.
    install -D /dev/stdin "$work/bin/peerbuild" <<END
#!/bin/sh
exec '$peerbuild' "\$@" --addr tcp://peerbuild.example:1234 \\
    --tlscacert '$work/ci/ca.pem' --tlscert '$work/ci/cert.pem' --tlskey '$work/ci/key.pem'
END
    await 60 "three members" has_members 3 on puller
    run_commands puller "$create --use"
    follow puller build/saved-images "Trust the cluster's CA"
    follow puller build/saved-images "Pull saved images with a token"
}

# Prints the digest of the bytes that a registry serves for a name.
served_digest() { on puller skopeo inspect --raw "docker://$1" | sha256sum | sed 's/^/sha256:/; s/ .*//'; }

test_and_promote() {
    local tested tag
    follow puller build/saved-images "Build, test and promote an image with buildx"
    follow puller build/saved-images Test | grep 'equal nodes built together'
    follow puller build/saved-images Promote
    follow puller build/saved-images "Promote without downloading"
    tested=$(on puller sh -c 'docker image inspect --format "{{index .RepoDigests 0}}" "$(cat candidate)"')
    for tag in 1.0 stable; do
        [ "$(served_digest registry.example/hello:$tag)" = "${tested#*@}" ]
        # The registry has every blob.
        on puller skopeo copy -q --all "docker://registry.example/hello:$tag" "dir:promoted-$tag"
    done
    on puller docker logout $own_registry
    if on puller docker pull $own_registry/hello:candidate; then fail "Docker pulled without a token"; fi
    follow puller build/saved-images "Pull saved images with a token"
}

test_saved_images() {
    local PATH=$work/bin:$PATH
    scenario "Saved images: three nodes with TLS, and docker login with a pull token" start_saving_cluster
    if [ "$outcome" = ok ]; then scenario "Saved images: the promoted digest is the tested one" test_and_promote; fi
}

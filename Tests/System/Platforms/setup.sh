# Sourced by scripts/test-platforms: the programs, the images, and the host that stands in for the internet.

# Unpacked instead of installed, because the packages would start services and replace this machine's `docker`.
install_debian() {
    local package
    [ ! -d "$cache/debian" ] || return 0
    download() { (cd "$work" && apt-get -qq download containerd containernetworking-plugins docker.io runc tini); }
    download 2>/dev/null || { apt-get -qq update && download; }
    for package in "$work"/*.deb; do dpkg -x "$package" "$work/debian"; done
    ln -sf tini-static "$work/debian/usr/bin/docker-init"
    mv "$work/debian" "$cache"
}

install_conda() { # NAME PACKAGE...
    [ -d "$cache/$1/bin" ] || micromamba create -y -q -p "$cache/$1" -c conda-forge "${@:2}" >/dev/null
}

find_buildx() {
    if [ -n "${PEERBUILD_TEST_BUILDX:-}" ]; then
        echo "$PEERBUILD_TEST_BUILDX"
    else
        if command -v micromamba >/dev/null; then install_conda buildx docker-buildx || true; fi
        PATH=$cache/buildx/bin:$PATH:/usr/libexec/docker/cli-plugins command -v docker-buildx || true
    fi
}

# A name server, a web server, and a registry that serves registry.example and Docker Hub's name.
start_network() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -days 2 -subj /CN=registry.example \
        -addext subjectAltName=DNS:registry.example,DNS:registry-1.docker.io,DNS:sso.example \
        -keyout "$work/registry.key" -out "$work/registry.crt"
    start_host network 1
    cat >"$work/registry.yml" <<END
version: 0.1
log: {level: warn}
storage: {filesystem: {rootdirectory: /var/lib/registry}}
http: {addr: "$subnet.1:443", tls: {certificate: "$work/registry.crt", key: "$work/registry.key"}}
END
    daemon network docker-registry serve "$work/registry.yml"
    daemon network dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ \
        --host-record="registry.example,registry-1.docker.io,www.example,$subnet.1" --host-record="peerbuild.example,$subnet.33" \
        --host-record="sso.example,$subnet.6"
    on network sh -c 'echo reachable >index.html'
    daemon network busybox httpd -f -p 80
    await 60 "the registry" on network curl -fs https://registry.example/v2/
}

push_image() { on network skopeo copy -q "oci:$1" "docker://registry.example/$2"; } # LAYOUT:TAG NAME

# Adds a layer that trusts the test registry, as the image trusts public ones.
push_peerbuild() { # image|rootless TAG
    local layout=$work/layout tag
    mkdir "$layout"
    tar -xf "$(packaged "$cache/package" "$1")" -C "$layout"
    tag=$(umoci list --layout "$layout")
    umoci insert --image "$layout:$tag" "$work/registry.crt" /etc/ssl/certs/ca-certificates.crt
    push_image "$layout:$tag" "peerbuild:$2"
    rm -rf "$layout"
}

# Prepares what every host gets, and starts the registry with the base image.
publish_examples() {
    # Each build of the example also checks that steps can resolve a name and reach another machine.
    cp -r examples "$work"
    echo 'RUN wget -qO- http://www.example | tee /facts/network | grep reachable' >>"$work/examples/hello/Dockerfile"
    # conda-forge's buildx reports version 0.0.0, which Compose refuses.
    cat >"$work/docker-buildx" <<END
#!/bin/sh
[ "\$1" = docker-cli-plugin-metadata ] || exec '$buildx' "\$@"
'$buildx' "\$@" | sed 's/v0.0.0+unknown/v0.17.0/'
END
    chmod +x "$work/docker-buildx"
    start_network
    scripts/make-base-image "$work/busybox"
    push_image "$work/busybox:latest" library/busybox
}

publish_images() {
    local rootless= inputs
    if selected 'docker|compose|jobs|kubernetes-(rootless|driver|job)'; then rootless=rootless; fi
    inputs=$(find "$peerbuild" packaging scripts/package scripts/lib/release.sh -type f,l | sort | xargs -d '\n' cat | sha256sum)
    if ! grep -qsF "$inputs image $rootless" "$cache/package/inputs"; then
        rm -f "$cache/package/inputs"
        PEERBUILD_BINARY=$peerbuild XZ_LEVEL=0 scripts/package "$cache/package" image $rootless
        echo "$inputs image $rootless" >"$cache/package/inputs"
    fi
    publish_examples
    push_peerbuild image VERSION
    if [ -n "$rootless" ]; then push_peerbuild rootless VERSION-rootless; fi
}

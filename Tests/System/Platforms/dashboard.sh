# Sourced by scripts/test-platforms: the dashboard on Kubernetes, behind Traefik, in Chromium.
# The screenshots are in the directory of the logs.

# Replaces a host's client certificate with one that the host `client` has issued, and creates its builder.
join_team() { # HOST NAME SCOPE
    local home=$work/hosts/$1/home issued=$work/hosts/client/home/$2
    mkdir -p -m 700 "$home/peerbuild-client"
    cp "$issued/ca.pem" "$home/peerbuild-client/ca.crt"
    cp "$issued/cert.pem" "$home/peerbuild-client/tls.crt"
    cp "$issued/key.pem" "$home/peerbuild-client/tls.key"
    follow "$1" deploy/kubernetes "Connect buildx" 2
    mkdir "$home/${3%%/*}"
    cat >"$home/${3%%/*}/Dockerfile" <<'END'
FROM busybox AS base
RUN sleep 2 && echo toolchain >/toolchain
FROM base AS api
RUN echo compile api && sleep 4
RUN echo test api && sleep 3
FROM base AS web
RUN echo bundle web && sleep 5
FROM base AS docs
RUN echo check links && sleep 2 && false
FROM base AS release
RUN --mount=from=api,target=/api --mount=from=web,target=/web echo package && sleep 2
FROM base AS load-test
RUN echo load test && sleep 60
END
}

team_build() { on "$1" docker buildx build --progress plain --output type=cacheonly --target "$3" "$2" 2>&1; } # HOST CONTEXT TARGET

# The controller runs beside the cluster, and builds.example is its machine.
start_traefik() {
    cat >"$work/traefik.yaml" <<END
http: {serversTransports: {peerbuild: {serverName: peerbuild-http.peerbuild.svc, rootCAs: ["$work/hosts/client/home/peerbuild-ca/ca.pem"]}}}
END
    daemon kube "$cache/traefik/bin/traefik" --entrypoints.websecure.address=:443 --entrypoints.websecure.http.tls \
        --providers.kubernetesingress --providers.file.filename="$work/traefik.yaml" --accesslog \
        --global.checknewversion=false
    on client sh -c 'echo "$0 builds.example" >>/etc/hosts' "$(host_address kube)"
    await 120 "the Ingress" on client curl -fsk https://builds.example/livez
}

open_through_ingress() {
    local heading="On Kubernetes" link
    mkdir -p "$work/bin" && ln -sf "$peerbuild" "$work/bin/peerbuild"
    variables=("PATH=$work/bin:$PATH")
    install_chart "Deploy on Kubernetes"
    start_client bank 4
    follow client deploy/kubernetes "Issue a certificate for a team"
    on client "$peerbuild" cert issue --name bob --role build --scope bank --out bob
    join_team client alice shop/main
    join_team bank bob bank

    # Without a public URL, nothing prints a pod's address.
    team_build bank bank base | tee "$work/progress"
    if grep -F '[live]' "$work/progress"; then fail "a build printed a link that cannot work"; fi
    (follow client operate/dashboard "$heading" 2 2>&1 || true) | grep -F dashboard.url

    follow client operate/dashboard "$heading" 1
    follow client operate/dashboard "$heading" 3
    await 120 "three members" has_pods 3
    start_traefik
    team_build bank bank base
    team_build client shop release | tee "$work/progress"
    grep -F '[live] https://builds.example/#b/' "$work/progress"
    if team_build client shop docs; then fail "the target docs did not fail"; fi
    team_build client shop api
    daemon client docker buildx build --output type=cacheonly --target load-test shop
    link=$(follow client operate/dashboard "$heading" 2)
    on client python3 -B "$repository/Tests/System/Browser/through_ingress.py" "$link" "$logs"
    grep -F /live/events "$logs/kube-traefik.log"
    if grep -F pbd1_ "$logs/kube-traefik.log"; then fail "the token is in the access log"; fi
    sign_in_through_ingress
}

# Runs a provider as sso.example, with the test registry's certificate, and has a member of the team shop use a browser.
sign_in_through_ingress() {
    local own foreign home=$work/hosts/client/home
    mkdir "$work/sso"
    cp "$work/registry.crt" "$work/sso/cert.pem"
    cp "$work/registry.key" "$work/sso/key.pem"
    start_client sso 6
    daemon sso python3 -B "$repository/Tests/System/Browser/provider.py" provider https://sso.example "$work/sso" https://builds.example/
    await 60 "the provider" on network curl -fs https://sso.example/.well-known/openid-configuration
    python3 -B -c 'import sys; sys.path.insert(0, sys.argv[1]); import provider; print(provider.SECRET)' \
        "$repository/Tests/System/Browser" >"$home/client-secret"
    follow client secure/sign-in "On Kubernetes"
    await 120 "five members" has_pods 5
    own=$(team_build client shop docs | sed -n 's/^#[0-9]* \[live\] //p' | sort -u || true)
    foreign=$(team_build bank bank base | sed -n 's/^#[0-9]* \[live\] //p' | sort -u || true)

    start_client laptop 5
    on laptop sh -c 'echo "$0 builds.example" >>/etc/hosts' "$(host_address kube)"
    on laptop sh -c '! command -v peerbuild'
    on laptop python3 -B "$repository/Tests/System/Browser/person.py" "$own" "$foreign" sso.example examples/hello "$logs"
}

test_kubernetes_dashboard() {
    ensure_kubernetes
    scenario "Kubernetes: a team opens its dashboard through an Ingress, and a person signs in" open_through_ingress
}

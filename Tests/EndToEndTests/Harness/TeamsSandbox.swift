/// The shell code around the commands of docs/tutorials/two-teams.md.
enum TeamsSandbox {
    /// Makes this shell's namespaces the first machine, adds the second, and serves GitHub's issuer with its own key.
    ///
    /// `apt`, `systemctl` and `ssh` are scripts. The shell is then the job of a pull request.
    static let machines = #"""
        unset PEERBUILD_CONFIG
        github=token.actions.githubusercontent.com
        printf '127.0.0.1 localhost %s\n10.9.0.1 build-1.example\n10.9.0.2 build-2.example\n' $github >hosts
        script() { cat >"bin/$1"; chmod +x "bin/$1"; }
        script boot <<'END'
        #!/bin/sh -e
        hostname build-$1
        mount -t tmpfs tmpfs /run
        mkdir /run/etc /run/work
        cp ~/hosts /run/etc
        mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc
        rm -rf /etc/peerbuild
        ip link set lo up
        ip address add 10.9.0.$1/24 dev eth$1
        ip link set eth$1 up
        END
        printf '#!/bin/sh\nmkdir /etc/peerbuild\n' | script apt
        # Like the units, this adds the Unix socket and returns when the node serves it.
        script systemctl <<'END'
        #!/bin/sh -e
        name=$(hostname)
        SSL_CERT_FILE=~/issuer/ca.pem peerbuild node --config /etc/peerbuild/peerbuild.toml --root ~/$name \
            --addr unix:///run/peerbuild/peerbuild.sock --addr tcp://0.0.0.0:1234 --drain-timeout 0 >~/$name.log 2>&1 &
        echo $! >>~/nodes
        until peerbuild status >/dev/null 2>&1; do kill -0 $! || { cat ~/$name.log; exit 1; }; sleep 0.1; done
        END
        stop() {
            [ $? = 0 ] || tail -n 20 ~/build-?.log || true
            kill $(cat ~/nodes) || true
            # The test runner starts programs with SIGTERM blocked.
            kill -KILL $(jobs -pr) || true
            for node in $(cat ~/nodes); do while grep -qs '^State:.[^Z]' /proc/$node/status; do sleep 0.1; done; done
            wait
        }
        touch nodes
        trap stop EXIT

        unshare --net --mount --uts sh -c 'touch second; exec sleep 600' &
        second=$!
        until [ -e second ]; do sleep 0.05; done
        printf '#!/bin/sh\nshift\nexec nsenter -t %s -n -m -u -w sh -c "$*"\n' $second | script ssh
        ip link add eth1 type veth peer name eth2 netns $second
        ssh build-2.example boot 2
        boot 1
        # The kernel reports a carrier up to a second late, and a node does not start without one.
        until ip link show eth1 | grep -q 'state UP' && ssh build-2.example ip link show eth2 | grep -q 'state UP'; do
            sleep 0.05
        done

        peerbuild cert init --ca-dir issuer $github >/dev/null 2>&1
        openssl genrsa -out signer.pem 2048
        encode() { basenc --base64url -w0 | tr -d =; }
        modulus=$(openssl rsa -in signer.pem -noout -modulus | cut -d= -f2 | basenc -d --base16 | encode)
        mkdir -p www/.well-known
        printf '{"issuer":"https://%s","jwks_uri":"https://%s/keys"}' $github $github >www/.well-known/openid-configuration
        printf '{"keys":[{"kty":"RSA","kid":"1","e":"AQAB","n":"%s"}]}' "$modulus" >www/keys
        (cd www; exec openssl s_server -quiet -WWW -accept 127.0.0.1:443 -cert ../issuer/node/cert.pem \
            -key ../issuer/node/key.pem >/dev/null 2>&1) &
        # job REPOSITORY ID EVENT REF: takes the token of that job.
        job() {
            local text=$(printf '{"alg":"RS256","kid":"1"}' | encode).$(printf '{"iss":"https://%s","aud":"peerbuild",
                "exp":%s,"repository":"acme/%s","repository_id":"%s","event_name":"%s","ref":"refs/%s","base_ref":"main",
                "run_id":"9"}' $github $(($(date +%s) + 600)) "$@" | encode)
            export PEERBUILD_ID_TOKEN=$text.$(printf %s "$text" | openssl dgst -sha256 -sign ~/signer.pem | encode)
        }
        job shop 1001 pull_request pull/7/merge
        # An administrator runs these on the node, without the job's context.
        peerbuild() { case $1 in cert | explain) PEERBUILD_CONTEXT=default command peerbuild "$@" ;; *) command peerbuild "$@" ;; esac; }
        mkdir checkout
        for blob in base/blobs/sha256/*; do tar -xf "$blob" -C checkout 2>/dev/null || true; done
        cd checkout
        ln -s /etc/peerbuild/ca/ca.pem peerbuild-ca.pem
        printf '%s\n' 'FROM scratch' 'COPY bin /bin' 'RUN cat /proc/sys/kernel/random/uuid >/id' \
            'FROM scratch' 'COPY --from=0 /id /' >Dockerfile
        """#

    /// Checks the page's claims after its last command, and that each printed `docker buildx create` works twice.
    static let checks = #"""
        set -x
        login() { peerbuild login https://build-1.example:7980 --tlscacert peerbuild-ca.pem --out ~/.peerbuild; }
        # build NAME COMMAND...: builds with the builder that the command prints, into the directory NAME.
        build() {
            builder=$("${@:2}")
            eval "$builder"
            docker buildx build -o ~/$1 . 2>~/$1.progress || { cat ~/$1.progress; false; }
        }
        as() { peerbuild "${@:2}" -H tcp://build-1.example:1234 --tlscacert $1/ca.pem --tlscert $1/cert.pem --tlskey $1/key.pem; }
        peerbuild explain | grep 'RUN cat' | grep build-2
        ssh build-2.example test ! -e /etc/peerbuild/ca
        (login 2>&1 || true) | grep 'is revoked'

        job shop 1001 push heads/main
        build main login
        grep -F '[live] https://build-1.example:7980/' ~/main.progress
        as ~/.peerbuild whoami | grep -E '^max-used-space .* shop$'
        peerbuild explain | grep 'RUN cat' | grep build-1
        build again login
        job shop 1001 release tags/v1.0
        build tag login
        as ~/.peerbuild whoami --format json | grep -F '"scope":"shop/main/tag-v1.0","untrusted":false'
        job shop 1001 pull_request pull/8/merge
        build pull login
        as ~/.peerbuild whoami | grep -E '^builds +[0-9]+ +shop/main/pr-8$'
        job shop 1001 push tags/1.0
        (login 2>&1 || true) | grep -F 'tag "1.0" does not match (rule 2)'
        job bank 1002 push heads/main
        build bank login
        build alice peerbuild cert issue --ca-dir /etc/peerbuild/ca --name Alice@acme --role build --scope shop/main \
            --out ~/"a, b" --addr tcp://build-1.example:1234
        [ "$(cat ~/{main,again,tag,pull,alice}/id | uniq | wc -l)" = 1 ]
        [ "$(cat ~/{main,bank}/id | uniq | wc -l)" = 2 ]

        peerbuild cert issue --ca-dir /etc/peerbuild/ca --name monitor --role metrics --out ~/monitor
        as ~/monitor whoami --format json | grep -F '"role":"metrics"' | grep -F '"limits":[]'
        for path in metrics api/v1/load live/builds; do
            curl -s -o /dev/null -w '%{http_code} ' --cacert peerbuild-ca.pem --cert ~/monitor/cert.pem \
                --key ~/monitor/key.pem https://build-1.example:7980/$path
        done | grep '200 200 403'
        peerbuild node --check-config --config /etc/peerbuild/peerbuild.toml 2>~/warnings >/dev/null
        [ "$(grep warning ~/warnings)" = "" ]
        set +x
        echo all checks passed
        """#
}

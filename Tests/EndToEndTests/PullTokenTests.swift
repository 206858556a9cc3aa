internal import Foundation
internal import Testing

/// Authentication of pulls of saved images.
extension EndToEnd {
    @Suite struct PullTokens {
        /// Prints one line for each check; the arguments are the workspace and the executable.
        private static let script = #"""
            set -eu
            cd "$1"
            program=$2
            as() {
                client=$1; shift
                "$program" "$@" --addr tcp://localhost:1234 \
                    --tlscacert ca/ca.pem --tlscert $client/cert.pem --tlskey $client/key.pem
            }
            get() {
                name=$1 path=$2; shift 2
                curl -s -m 20 --noproxy '*' --cacert ca/ca.pem -o body -D head -w "$name %{http_code}\n" "$@" \
                    "https://localhost:7980$path"
            }
            for scope in shop shop/pr blog; do
                "$program" cert issue --ca-dir ca --name ${scope#*/} --role build --scope $scope --out ${scope#*/} >&2
            done
            as shop build --save -t app:1 context1 >&2
            as pr build --save -t app:2 context1 >&2
            shop=$(as shop image token) short=$(as shop image token --ttl 1s) tag=/v2/app/manifests/1
            get anonymous /v2/
            grep -io '^www-authenticate: basic' head | tr A-Z a-z
            get login /v2/ -u "any:$shop"
            get wrong $tag -u "any:x$shop" --cert shop/cert.pem --key shop/key.pem
            get certificate $tag --cert shop/cert.pem --key shop/key.pem
            get dashboard /metrics -u "any:$shop"
            get descendant /v2/app/manifests/2 -u "any:$shop"
            get narrowed /v2/app/manifests/2 -u "any:$(as shop image token --scope shop/pr)"
            get ancestor $tag -u "any:$(as pr image token)"
            get foreign $tag -u "any:$(as blog image token)"
            get limited $tag -u "any:$(as shop image token --repository other)"
            as pr image token --scope shop >&2 || echo not widened
            as shop image token --format kubernetes | jq -r '.data[".dockerconfigjson"]' | base64 -d >config.json
            password=$(jq -r '.auths["localhost:7980"].password' config.json)
            mkdir trusted && cp ca/ca.pem trusted/ca.crt
            NO_PROXY='*' skopeo copy -q --all --src-cert-dir trusted --src-creds "any:$password" \
                docker://localhost:7980/app:1 dir:pulled
            until [ "$(get expired $tag -u "any:$short")" != 'expired 200' ]; do sleep 0.1; done
            get expired $tag -u "any:$short"
            "$program" cert revoke shop --addr "unix://$1/a.sock" >&2
            get revoked $tag -u "any:$shop"
            """#

        @Test func `a token pulls over TLS within its scope and repository, until it expires or is revoked`()
            async throws
        {
            try await withWorkspace { workspace in
                let (peerbuild, path) = (URL(filePath: try TestNode.binary()).absoluteURL.path, workspace.path)
                _ = try workspace.context("FROM scratch\nCOPY file /\n", ["file": "content"])
                let tls = try await workspace.check([peerbuild, "cert", "init", "localhost", "--ca-dir", path + "/ca"])
                let namespace = URL(filePath: path).lastPathComponent
                try await workspace.addNamespace(namespace)
                let config = try workspace.write("[scope.\"shop\"]\nshare-saved-images = true\n", to: "peerbuild.toml")
                let node = try TestNode(
                    "a", in: workspace, keyFile: try await TestCluster.writeKey(in: workspace), namespace: namespace,
                    more: tls.split(whereSeparator: \.isWhitespace).map(String.init) + [
                        "--addr", "tcp://0.0.0.0:1234", "--http", "0.0.0.0:7980", "--registry-name", "localhost:7980",
                        "--config", config,
                    ])
                try await node.start()
                let output = try await workspace.check(
                    ["nsenter", "--net=/run/netns/" + namespace, "sh", "-c", Self.script, "sh", path, peerbuild])
                let expected = [
                    "anonymous 401", "www-authenticate: basic", "login 200", "wrong 401", "certificate 200",
                    "dashboard 403", "descendant 404", "narrowed 200", "ancestor 200", "foreign 404", "limited 403",
                    "not widened", "expired 401", "revoked 403",
                ]
                #expect(output.split(separator: "\n").map(String.init) == expected)
                for record in [
                    "identity=shop method=peerbuild.v1.Cluster/IssueToken outcome=succeeded",
                    "identity=shop method=/v2/app/manifests/1 outcome=denied",
                ] {
                    try await eventually("an audit record", state: { node.log }) { node.log.contains(record) }
                }
                #expect(!node.log.contains("pbt1_"))
            }
        }
    }
}

internal import Foundation
internal import RegistryFixtures
internal import Testing

/// The exchange of OIDC tokens, and the revocation of identities.
extension EndToEnd {
    @Suite struct Logins {
        /// Prints a token with the header $1 and the payload $2, signed with the key $3.
        private static let signScript = """
            encode() { openssl base64 -A | tr +/ -_ | tr -d =; }
            text=$(printf %s "$1" | encode).$(printf %s "$2" | encode)
            convert() { cat; }
            case $1 in *ES256*)
                convert() {
                    openssl asn1parse -inform DER | awk -F: '/INTEGER/ { printf "%64s", $NF }' | tr ' ' 0 |
                        basenc -d --base16
                }
            esac
            printf %s "$text.$(printf %s "$text" | openssl dgst -sha256 -sign "$3" | convert | encode)"
            """

        /// Starts an issuer with the keys `issuer.key` and `ec.key`; `other.key` and `other-ec.key` are a stranger's.
        private static func startIssuer(in workspace: Workspace) async throws -> LoopbackHTTPServer {
            let script = """
                set -e; cd \(workspace.path)
                openssl genrsa -out issuer.key 2048; openssl genrsa -out other.key 2048
                openssl rsa -in issuer.key -noout -modulus | cut -d= -f2 | basenc -d --base16 | basenc --base64url -w0
                for name in ec other-ec; do
                    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out $name.key
                done
                openssl pkey -in ec.key -pubout -outform DER | tail -c 64 >point
                echo; head -c 32 point | basenc --base64url; tail -c 32 point | basenc --base64url
                """
            let numbers = try await workspace.check(["sh", "-c", script]).filter { $0 != "=" }.split(separator: "\n")
            try #require(numbers.count == 3)
            let rsa = #"{"kty":"RSA","kid":"1","use":"sig","alg":"RS256","e":"AQAB","n":"\#(numbers[0])"}"#
            let curve = #"{"kty":"EC","kid":"1","crv":"P-256","x":"\#(numbers[1])","y":"\#(numbers[2])"}"#
            return try await LoopbackHTTPServer.start { request in
                guard request.header("Authorization") == "Bearer node-token" else { return .init(401) }
                let url = "http://" + (request.header("Host") ?? "")
                let body =
                    request.target == "/keys"
                    ? #"{"keys":[\#(rsa),\#(curve)]}"#
                    : #"{"issuer":"\#(url)","jwks_uri":"\#(url)/keys"}"#
                return .init(200, body: Array(body.utf8))
            }
        }

        private static func flags(_ directory: String) -> [String] {
            [
                "--tlscacert", directory + "/ca.pem", "--tlscert", directory + "/cert.pem", "--tlskey",
                directory + "/key.pem",
            ]
        }

        @Test func `a job logs in at a node without the CA's key, until its identity is revoked`() async throws {
            try await withWorkspace { workspace in
                let issuer = try await Self.startIssuer(in: workspace)
                let release = DispatchSemaphore(value: 0)
                let download = try await LoopbackHTTPServer.start { _ in
                    _ = release.wait(timeout: .now() + 25)
                    release.signal()
                    return .init(200, body: Array("content".utf8))
                }
                var failure: (any Error)?
                do { try await scenario(workspace, issuer, download, release) } catch { failure = error }
                release.signal()
                for server in [issuer, download] { try await server.stop() }
                if let failure { throw failure }
            }
        }

        /// Writes a job's token, and returns the flags with which it logs in.
        private static func login(
            _ event: String, of branch: String, from issuer: LoopbackHTTPServer, at port: some BinaryInteger,
            in workspace: Workspace
        ) async throws -> [String] {
            let payload = """
                {"iss":"http://\(issuer.host)","aud":"peerbuild","repository":"acme/shop","repository_id":"1",\
                "event_name":"\(event)","ref":"refs/heads/\(branch)","run_id":"9",\
                "exp":\(Int(Date().timeIntervalSince1970) + 300)}
                """
            let token = try await workspace.check([
                "sh", "-c", signScript, "-", #"{"alg":"RS256","kid":"1"}"#, payload, workspace.path + "/issuer.key",
            ])
            return ["--login", "https://127.0.0.1:\(port)", "--token-file", try workspace.write(token, to: "token")]
        }

        @Test(arguments: [true, false])
        func `main runs no step of its merge queue again, only if the rule trusts that`(isTrusted: Bool) async throws {
            try await withWorkspace { workspace in
                let issuer = try await Self.startIssuer(in: workspace)
                defer { Task { try? await issuer.stop() } }
                let (peerbuild, path) = (try TestNode.binary(), workspace.path)
                try await workspace.check([peerbuild, "cert", "init", "127.0.0.1", "--ca-dir", path + "/ca"])
                let rules = try workspace.write(
                    """
                    login.ca-key = "\(path)/ca/ca-key.pem"
                    [[login.rule]]
                    claims = { repository_id = "1", branch = "main" }
                    issuer = "http://\(issuer.host)"
                    provider = "github"
                    scope = "shop/main"
                    token-file = "\(try workspace.write("node-token\n", to: "node-token"))"
                    trusted-events = [\(isTrusted ? "'merge_group'" : "")]
                    """, to: "rules.toml")
                let (base, key) = (
                    try await BaseImage.make(in: workspace), try await TestCluster.writeKey(in: workspace)
                )
                let context = try workspace.context("FROM base\nRUN cat /proc/sys/kernel/random/uuid >/id")
                var (nodes, digests) = ([TestNode](), Set<String>())
                for (event, branch) in [("merge_group", "gh-readonly-queue/main/pr-7-9f"), ("push", "main")] {
                    let (port, address) = (
                        try DockerRegistry.freePort(), "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
                    )
                    let seed = try await nodes.first?.peerAddress()
                    let node = try TestNode(
                        "node\(nodes.count)", in: workspace, join: seed.map { [$0] } ?? [], keyFile: key,
                        more: Self.flags(path + "/ca/node") + [
                            "--addr", address, "--http", "0.0.0.0:\(port)", "--config", rules,
                        ])
                    try await node.start()
                    nodes.append(node)
                    try await node.waitForMember("node0", "alive", within: 60)
                    let login = try await Self.login(event, of: branch, from: issuer, at: port, in: workspace)
                    try await workspace.check(
                        [peerbuild, "login", "--tlscacert", path + "/ca/ca.pem", "--out", "\(path)/\(event)"]
                            + login.dropFirst())
                    try await workspace.check(
                        [peerbuild, "build", context, "--addr", address] + Self.flags("\(path)/\(event)") + [
                            "--build-context", base.argument, "-o", "type=image", "--provenance=false", "--iidfile",
                            path + "/id",
                        ])
                    digests.insert(try workspace.text(of: path + "/id"))
                }
                #expect(digests.count == (isTrusted ? 1 : 2))
            }
        }

        @Test func `the proxy of a job renews its login with the current token`() async throws {
            try await withWorkspace { workspace in
                let issuer = try await Self.startIssuer(in: workspace)
                defer { Task { try? await issuer.stop() } }
                let (peerbuild, path) = (try TestNode.binary(), workspace.path)
                try await workspace.check([peerbuild, "cert", "init", "127.0.0.1", "--ca-dir", path + "/ca"])
                let rules = """
                    [login]
                    ca-key = "\(path)/ca/ca-key.pem"
                    ttl = "60s"
                    [[login.rule]]
                    provider = "github"
                    issuer = "http://\(issuer.host)"
                    token-file = "\(try workspace.write("node-token\n", to: "node-token"))"
                    claims = { repository_id = "1" }
                    scope = "shop/{branch}"
                    """
                let (port, address) = (
                    try DockerRegistry.freePort(), "tcp://127.0.0.1:\(try DockerRegistry.freePort())"
                )
                let flags = [
                    "--addr", address, "--http", "0.0.0.0:\(port)", "--config",
                    try workspace.write(rules, to: "a.toml"),
                ]
                try await TestNode("a", in: workspace, keyFile: nil, more: Self.flags(path + "/ca/node") + flags)
                    .start()
                var proxy: Command?
                for branch in ["first", "second"] {
                    let login = try await Self.login("push", of: branch, from: issuer, at: port, in: workspace)
                    let authority = try Data(contentsOf: URL(filePath: path + "/ca/ca.pem")).base64EncodedString()
                    proxy =
                        try proxy
                        ?? workspace.start(
                            [peerbuild, "connect", address, "--listen", "unix://\(path)/proxy.sock"] + login,
                            environment: ["PEERBUILD_TLSCACERT_DATA": authority, "TMPDIR": path])
                    try await eventually("the scope is shop/\(branch)", within: 40, state: { proxy?.errors ?? "" }) {
                        try await workspace.run([peerbuild, "whoami", "--addr", "unix://\(path)/proxy.sock"]).output
                            .contains("shop/" + branch)
                    }
                }
                proxy?.send(SIGTERM)
                #expect(try await proxy?.end().status == 0)
                #expect(
                    try FileManager.default.contentsOfDirectory(atPath: path).allSatisfy { !$0.hasPrefix("peerbuild-") }
                )
            }
        }

        private func scenario(
            _ workspace: Workspace, _ issuer: LoopbackHTTPServer, _ download: LoopbackHTTPServer,
            _ release: DispatchSemaphore
        ) async throws {
            let (peerbuild, path) = (try TestNode.binary(), workspace.path)
            try await workspace.check([peerbuild, "cert", "init", "127.0.0.1", "--ca-dir", path + "/ca"])
            let rules = """
                [login]
                ca-key = "\(path)/ca/ca-key.pem"
                guest-scope = "shop/main/guests"
                [[login.rule]]
                provider = "github"
                issuer = "http://\(issuer.host)"
                token-file = "\(try workspace.write("node-token\n", to: "node-token"))"
                claims = { repository_id = "1" }
                scope = "shop/{branch}"
                [[login.rule]]
                provider = "github"
                issuer = "http://127.0.0.1:1"
                claims = { repository_id = "1" }
                scope = "down"
                """
            let key = try await TestCluster.writeKey(in: workspace)
            let signer = try TestNode(
                "a", in: workspace, keyFile: key,
                more: Self.flags(path + "/ca/node") + ["--config", try workspace.write(rules, to: "a.toml")])
            try await signer.start()
            let (port, address) = (try DockerRegistry.freePort(), "tcp://127.0.0.1:\(try DockerRegistry.freePort())")
            let node = try TestNode(
                "b", in: workspace, join: [try await signer.peerAddress()], keyFile: key,
                more: Self.flags(path + "/ca/node") + ["--addr", address, "--http", "0.0.0.0:\(port)"])
            try await node.start()

            func token(
                _ changes: [String: String] = [:], lifetime: Int = 300, algorithm: String = "RS256",
                key: String = "issuer"
            ) async throws -> String {
                let claims = [
                    "iss": "http://" + issuer.host, "aud": "peerbuild", "repository": "acme/shop", "repository_id": "1",
                    "event_name": "push", "ref": "refs/heads/main", "run_id": "9",
                ].merging(changes) { $1 }.map { "\"\($0.key)\":\"\($0.value)\"," }
                let payload = "{\(claims.joined())\"exp\":\(Int(Date().timeIntervalSince1970) + lifetime)}"
                let header = #"{"alg":"\#(algorithm)","kid":"1"}"#
                return try await workspace.check([
                    "sh", "-c", Self.signScript, "-", header, payload, "\(path)/\(key).key",
                ])
            }
            func login(_ token: String, as client: String = "job") async throws -> Command.Result {
                try await workspace.run(
                    [peerbuild, "login", "https://127.0.0.1:\(port)", "--tlscacert", path + "/ca/ca.pem"]
                        + ["--out", "\(path)/\(client)", "--allow-guest"],
                    environment: ["PEERBUILD_ID_TOKEN": token, "ACTIONS_ID_TOKEN_REQUEST_URL": ""])
            }
            func names(of client: String) async throws -> String {
                try await workspace.check(
                    ["openssl", "x509", "-noout", "-ext", "subjectAltName", "-in", "\(path)/\(client)/cert.pem"])
            }
            let connection = ["--addr", address] + Self.flags(path + "/job")

            // The command retries until the nodes know each other.
            let first = try await login(token())
            try #require(first.status == 0 && first.output.hasPrefix("docker buildx create"), "\(first.errors)")
            #expect(try await names(of: "job").contains("role=build&scope=shop/main"))
            #expect(signer.log.contains("identity=github:acme/shop"))
            #expect(try await login("", as: "guest").status == 0)
            #expect(try await names(of: "guest").contains("scope=shop/main/guests/guest-"))

            #expect(try await login(token(algorithm: "ES256", key: "ec"), as: "ec").status == 0)

            let refused = [
                (try await token(algorithm: "ES256", key: "other-ec"), "has signed"),
                (try await token(["aud": "other"]), "audience"), (try await token(["iss": "https://other"]), "issuer"),
                (try await token(["repository_id": "2"]), "no login.rule matches"),
                (try await token(lifetime: -600), "expired"), (try await token(algorithm: "HS256"), "algorithm"),
                (try await token(key: "other"), "has signed"), ("a.b", "signed OIDC token"),
            ]
            for (token, reason) in refused {
                let result = try await login(token, as: "refused")
                #expect(result.status == 1 && result.errors.contains(reason), "\(reason): \(result.errors)")
                #expect(result.errors.contains("(node a)"))
            }
            #expect(signer.log.ranges(of: "method=/api/v1/login outcome=denied").count == refused.count)

            // `peerbuild login` would retry for half a minute.
            let curl = ["curl", "-s", "--noproxy", "*", "-w", "%{http_code}", "--cacert", path + "/ca/ca.pem"]
            let bearer = "Authorization: Bearer " + (try await token(["iss": "http://127.0.0.1:1"]))
            let down = try await workspace.check(curl + ["-H", bearer, "https://127.0.0.1:\(port)/api/v1/login"])
            #expect(down.contains("cannot fetch the keys of http://127.0.0.1:1") && down.hasSuffix("503"), "\(down)")
            #expect(signer.log.contains("method=/api/v1/login outcome=failed"))

            // The keys are cached, and curl and openssl are enough.
            try await issuer.stop()
            let script = """
                set -e; mkdir \(path)/curl; cd \(path)/curl
                openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out key.pem
                curl -sS --fail --noproxy '*' --cacert ../ca/ca.pem -o cert.pem -H "Authorization: Bearer $0" \\
                    -H "Public-Key: $(openssl pkey -in key.pem -pubout -outform DER | openssl base64 -A)" \\
                    https://127.0.0.1:\(port)/api/v1/login
                """
            try await workspace.check(["sh", "-c", script, try await token(["event_name": "pull_request_target"])])
            #expect(try await names(of: "curl").contains("scope=shop/main/run-9"))

            let context = try workspace.context("FROM scratch\nADD http://\(download.host)/file /\n")
            let build = try workspace.start([peerbuild, "build", "-o", path + "/out", context] + connection)
            try await eventually("the download", state: { build.errors }) { !download.requests.isEmpty }
            #expect(try await signer.command(["cert", "revoke", "github:acme/*"]).status == 0)
            #expect(signer.log.contains("target=github:acme/*"))
            #expect(try await workspace.run([peerbuild, "status"] + connection).errors.contains("is revoked"))
            #expect(try await login(token(), as: "refused").errors.contains("is revoked"))
            let built = try await build.end()
            #expect(built.status != 0 && built.errors.contains("is revoked"), "\(built.errors)")
            release.signal()

            // A node keeps the list across a crash, and serves no client before it has received what it has missed.
            try await node.crash()
            _ = try await signer.command(["cert", "revoke", "guest:*"])
            try await signer.crash()
            try await node.start()
            #expect(try await node.command(["cert", "revoke", "--list"]).output.contains("github:acme/*"))
            try await node.crash()
            try await signer.start()
            let returned = try TestNode(
                "b", in: workspace, join: [try await signer.peerAddress()], keyFile: key,
                more: Self.flags(path + "/ca/node") + ["--addr", address, "--seed-timeout", "10m"])
            signer.send(SIGSTOP)
            defer { signer.send(SIGCONT) }
            try await returned.start()
            let status = [peerbuild, "status", "--addr", address] + Self.flags(path + "/guest")
            let early = try await workspace.run(status)
            #expect(early.errors.contains("has not reached its cluster"), "\(early.errors)")
            signer.send(SIGCONT)
            try await eventually("the missed revocation", state: { returned.log }) {
                try await workspace.run(status).errors.contains("is revoked")
            }
        }
    }
}

internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Roles over mutual TLS.
extension EndToEnd {
    @Suite struct Roles {
        private static func flags(_ directory: String) -> [String] {
            [
                "--tlscacert", directory + "/ca.pem", "--tlscert", directory + "/cert.pem", "--tlskey",
                directory + "/key.pem",
            ]
        }

        @Test func `an administrator is warned about an unsafe set-up, and a guest is not told`() async throws {
            try await withWorkspace { workspace in
                let (peerbuild, path) = (try TestNode.binary(), workspace.path)
                let (ca, address) = (["--ca-dir", path + "/ca"], "tcp://127.0.0.1:\(try DockerRegistry.freePort())")
                try await workspace.check([peerbuild, "cert", "init", "127.0.0.1"] + ca)
                let issue = ["cert", "issue", "--name", "guest", "--role", "build", "--scope", "guests/guest-1"]
                try await workspace.check([peerbuild] + issue + ["--out", path + "/guest"] + ca)
                let login = "[login]\nca-key = '\(path)/ca/ca-key.pem'\nguest-scope = 'guests'\n[scope.'guest']\n"
                let flags =
                    Self.flags(path + "/ca/node") + [
                        "--addr", address, "--config", try workspace.write(login, to: "a.toml"),
                    ]
                let node = try TestNode("a", in: workspace, keyFile: nil, more: flags)
                try await node.start()
                let check = try await workspace.run([peerbuild, "node", "--check-config"] + flags)
                let doctor = ["doctor", "--format", "json"]
                let own = try await node.command(doctor).output
                let guest = try await workspace.run(
                    [peerbuild] + doctor + ["--addr", address] + Self.flags(path + "/guest"))
                #expect(check.status == 0 && guest.output.contains("overlayfs"), "\(check) \(guest)")
                for warning in ["the CA's key and runs untrusted builds", "misspelling of guests"] {
                    #expect([check.errors, own, guest.output].map { $0.contains(warning) } == [true, true, false])
                }
                #expect(!own.contains("external CA"))
            }
        }

        @Test(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
        func `a build identity builds with buildx, and only an admin manages the cluster`() async throws {
            try await withWorkspace { workspace in
                let (peerbuild, program, path) = (try TestNode.binary(), try #require(buildx), workspace.path)
                let (ca, address) = (["--ca-dir", path + "/ca"], "tcp://127.0.0.1:\(try DockerRegistry.freePort())")
                let environment = ["BUILDX_CONFIG": path + "/buildx", "DOCKER_CONFIG": path]
                let initialize = [peerbuild, "cert", "init", "127.0.0.1"] + ca
                try await workspace.check(initialize)
                let authority = try workspace.text(of: path + "/ca/ca-key.pem")
                #expect(try await workspace.run(initialize).status == 1)
                #expect(try workspace.text(of: path + "/ca/ca-key.pem") == authority)
                let node = try TestNode(
                    "a", in: workspace, keyFile: try await TestCluster.writeKey(in: workspace),
                    more: Self.flags(path + "/ca/node") + ["--addr", address])
                try await node.start()

                for role in ["read", "build", "admin"] {
                    let issue = ["cert", "issue", "--name", role + "-user", "--role", role, "--ttl", "1h"]
                    let printed = try await workspace.check(
                        [peerbuild] + issue + ["--out", "\(path)/\(role)", "--addr", address] + ca)
                    let create = printed.split(whereSeparator: \.isWhitespace).dropFirst(2).map(String.init)
                    let created = try await workspace.run([program] + create, environment: environment)
                    try #require(created.status == 0, "\(created.errors)")
                }
                let modes = ["stat", "-c", "%a", path + "/ca/ca-key.pem", path + "/build/key.pem"]
                #expect(try await workspace.check(modes).split(separator: "\n") == ["600", "600"])

                let context = try workspace.context("FROM scratch\nCOPY file /\n", ["file": "content"])
                let build = [program, "build", "-o", path + "/out", context, "--builder"]
                let built = try await workspace.run(build + ["peerbuild-build-user"], environment: environment)
                try #require(built.status == 0, "\(built.errors)")
                #expect(try workspace.text(of: path + "/out/file") == "content")
                #expect(!node.log.contains("outcome=denied"))
                #expect(try await workspace.run(build + ["peerbuild-read-user"], environment: environment).status != 0)
                let prune = [program, "prune", "-f", "--builder", "peerbuild-build-user"]
                #expect(try await workspace.run(prune, environment: environment).errors.contains("the role admin"))

                func run(_ command: [String], as client: String) async throws -> Command.Result {
                    try await workspace.run(
                        [peerbuild] + command + ["--addr", address] + Self.flags("\(path)/\(client)"))
                }
                #expect(try await run(["status"], as: "read").status == 0)
                #expect(try await run(["status"], as: "ca/node").status != 0)
                let key = try await TestCluster.writeKey(in: workspace, as: "new-key")
                for command in [["keys", "install", key], ["prune"], ["cordon", "a"]] {
                    let denied = try await run(command, as: "build")
                    #expect(denied.status == 1 && denied.errors.contains("needs the role admin"), "\(denied.errors)")
                    let allowed = try await run(command, as: "admin")
                    #expect(allowed.status == 0, "\(allowed.errors)")
                }
                let issue = ["cert", "issue", "--name", "team", "--role", "build", "--scope", "shop", "--ttl", "1h"]
                try await workspace.check([peerbuild] + issue + ["--out", path + "/team", "--addr", address] + ca)
                #expect(try await run(["prune", "--all"], as: "team").status == 0)
                #expect(try await run(["prune", "--scope", "/"], as: "team").errors.contains("outside the client's"))
                #expect(try await run(["prune", "--scope", "shop"], as: "admin").status == 0)
                for (name, outcome) in [("build-user", "denied"), ("admin-user", "succeeded")] {
                    let record = "identity=\(name) method=peerbuild.v1.Cluster/Keys outcome=\(outcome) remote=ipv4:"
                    try await eventually("an audit record", state: { node.log }) { node.log.contains(record) }
                }
            }
        }

        @Test func `an external CA's certificates get roles from patterns, whatever they claim`() async throws {
            try await withWorkspace { workspace in
                let script = """
                    set -e; cd \(workspace.path)
                    make() {
                        name=$1; shift; mkdir $name
                        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=$name \\
                            -days 60 -keyout $name/key.pem -out $name/cert.pem "$@"
                        cp ca/cert.pem $name/ca.pem
                    }
                    signed='-CA ca/cert.pem -CAkey ca/key.pem'
                    claim='subjectAltName=URI:peerbuild:client?role=admin'
                    make ca
                    make node $signed -addext subjectAltName=IP:127.0.0.1
                    make operator $signed
                    make forged $signed -addext "$claim"
                    make marked $signed -addext subjectAltName=URI:peerbuild:ca
                    make chained -CA marked/cert.pem -CAkey marked/key.pem -addext "$claim"
                    cat marked/cert.pem >>chained/cert.pem
                    make foreign
                    cp ca/key.pem ca/ca-key.pem
                    for name in operator-2 issued; do
                        \(try TestNode.binary()) cert issue --ca-dir ca --name $name --role admin --out $name 2>warnings
                        grep roles.admin warnings
                    done
                    """
                try await workspace.check(["sh", "-c", script])
                let address = ["--addr", "tcp://127.0.0.1:\(try DockerRegistry.freePort())"]
                let rules = ["--role-admin", "CN=oper*", "--role-admin", "CN=node", "--default-role", "none"]
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, more: Self.flags(workspace.path + "/node") + address + rules)
                try await node.start()
                for name in ["operator", "operator-2", "issued", "forged", "chained", "node"] {
                    let result = try await workspace.run(
                        [try TestNode.binary(), "uncordon", "a"] + address + Self.flags("\(workspace.path)/\(name)"))
                    let isExpected =
                        name.hasPrefix("operator") ? result.status == 0 : result.errors.contains("the role none")
                    #expect(isExpected, "\(name): \(result.errors)")
                }

                let dockerfile = try workspace.write("FROM scratch", to: "Dockerfile")
                let denied = try await workspace.run(
                    [try TestNode.binary(), "build", "-f", dockerfile, workspace.path + "/issued"] + address
                        + Self.flags(workspace.path + "/issued"))
                #expect(denied.errors.contains("the role none"), "\(denied)")
                #expect(!denied.errors.contains("failing over"), "\(denied)")
                let unverified = try await workspace.run(
                    [try TestNode.binary(), "status", "--tlscacert", workspace.path + "/foreign/cert.pem"] + address)
                #expect(unverified.errors.contains("the CA of the node's certificate"), "\(unverified)")

                // A node with other rules names itself in its denials.
                let otherAddress = ["--addr", "tcp://127.0.0.1:\(try DockerRegistry.freePort())"]
                let other = try TestNode(
                    "b", in: workspace, join: [try await node.peerAddress()], keyFile: nil,
                    more: Self.flags(workspace.path + "/node") + otherAddress)
                try await other.start()
                try await other.waitForMember("a", "alive")
                for (name, reason, record) in [
                    ("operator", "(node b)", "identity=operator method=peerbuild.v1.Cluster/Drain outcome=denied"),
                    ("foreign", "a valid client certificate", "identity=anonymous method=TLS outcome=denied"),
                ] {
                    let flags = otherAddress + Self.flags("\(workspace.path)/\(name)")
                    let result = try await workspace.run([try TestNode.binary(), "uncordon", "a"] + flags)
                    #expect(result.status == 1 && result.errors.contains(reason), "\(result.errors)")
                    try await eventually("an audit record", state: { other.log }) { other.log.contains(record) }
                }
            }
        }
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

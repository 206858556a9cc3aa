internal import Foundation
internal import Testing

/// People sign in with an OpenID provider; the scripts in Tests/System/Browser have the checks.
extension EndToEnd {
    @Suite struct SignIn {
        private static let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]

        /// Starts the nodes that Tests/System/Browser/cluster.py describes, and runs a script.
        private func run(_ script: String, _ arguments: [String] = [], in workspace: Workspace) async throws {
            let (path, issuer) = (workspace.path, "https://127.0.0.2:9443")
            let tls = try await workspace.check([
                try TestNode.binary(), "cert", "init", "127.0.0.1", "127.0.0.2", "--ca-dir", path + "/ca",
            ]).split(whereSeparator: \.isWhitespace).map(String.init)
            let rules = [("shop", "read", "shop"), ("shop", "build", "shop/main/{sub}"), ("bank", "build", "bank")]
                .map { group, role, scope in
                    """
                    [[login.rule]]
                    provider = "oidc"
                    issuer = "\(issuer)"
                    ca = "\(path)/ca/ca.pem"
                    owner = { groups = "\(group)" }
                    name = "{preferred_username}"
                    role = "\(role)"
                    scope = "\(scope)"
                    untrusted = false

                    """
                }
            let login = """
                [login]
                ca-key = "\(path)/ca/ca-key.pem"
                issuer = "\(issuer)"
                client-secret-file = "\(try workspace.write("a secret: 100% + more\n", to: "secret"))"

                """
            let common = tls + ["--page-url", "https://127.0.0.1:8443", "--network-mode", "none"]
            let file = try workspace.write(login + rules.joined(), to: "a.toml")
            try await Dashboard.run(
                script, arguments,
                on: [
                    "a": common + ["--http", "0.0.0.0:7980", "--config", file],
                    "b": common + ["--http", "0.0.0.0:7981", "--addr", "tcp://0.0.0.0:1234"],
                ], in: workspace)
        }

        @Test(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
        func `a person signs in at a real provider, sees one team's builds, and builds with and without peerbuild`()
            async throws
        {
            try await withWorkspace { workspace in
                _ = try await BaseImage.make(in: workspace)
                try await run("sign_in.py", [Self.buildx ?? ""], in: workspace)
            }
        }

        @Test func `each wrong or repeated step of a sign-in is refused and audited`() async throws {
            try await withWorkspace { try await run("sign_in_refusals.py", in: $0) }
        }
    }
}

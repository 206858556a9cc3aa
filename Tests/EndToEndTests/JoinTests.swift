internal import Foundation
internal import Glibc
internal import Testing

/// `peerbuild token`, `join` and `remove`.
extension EndToEnd {
    @Suite struct Joining {
        private static func part(_ index: Int, of token: String) -> String { token.components(separatedBy: ".")[index] }

        @Test func `an expired, used, revoked, altered or foreign token is refused and audited`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TokenCluster("a", in: workspace)
                let a = cluster.nodes[0]
                func expectRefused(_ token: String, because reason: String, _ more: [String] = []) async throws {
                    let result = try await cluster.join("refused", with: token, more)
                    #expect(result.status == 1)
                    #expect(result.errors.contains(reason), "\(result)")
                    #expect(!FileManager.default.fileExists(atPath: workspace.path + "/refused/keyring"))
                    let audit = a.log.split(separator: "\n").filter { $0.contains("outcome=denied") }
                    #expect(
                        audit.contains { $0.contains(reason) && $0.contains("token:" + Self.part(2, of: token)) },
                        "\(audit)")
                }
                let expired = try await cluster.token(at: a, ["--ttl", "1s"])
                let used = try await cluster.token(at: a)
                let b = try await cluster.add("b", with: used, seeing: a)
                try await expectRefused(used, because: "another machine has used")

                let revoked = try await cluster.token(at: b, ["--reusable"])
                #expect(try await b.command(["token", "revoke", Self.part(2, of: revoked)]).status == 0)
                try await expectRefused(revoked, because: "is revoked")
                try await eventually("the token expires") {
                    try await a.command(["token", "ls"]).output.contains("expired")
                }
                try await expectRefused(expired, because: "has expired")

                let valid = try await cluster.token(at: b)
                let altered = valid.replacing(Self.part(3, of: valid), with: Self.part(3, of: used))
                try await expectRefused(altered, because: "is wrong")

                let foreign = try await TokenCluster("other", in: workspace)
                let foreignToken = try await foreign.token(at: foreign.nodes[0])
                try await expectRefused(
                    foreignToken.replacing(Self.part(1, of: foreignToken), with: Self.part(1, of: valid)),
                    because: "not one of this cluster")
                let misled = try await cluster.join("refused", with: valid, ["--url", foreign.url(of: "other")])
                #expect(misled.errors.contains("the token was not sent"), "\(misled)")
                #expect(!foreign.nodes[0].log.contains("/api/v1/join"))
                #expect(try await cluster.join("other", with: valid).errors.contains("belongs to another cluster"))

                // A node without the CA's key forwards a token, except that of a signer.
                let signer = try await cluster.token(at: a, ["--signer"])
                #expect(
                    try await cluster.join("refused", with: signer, ["--url", cluster.url(of: "b")]).errors.contains(
                        "never forwarded"))
                for _ in 0..<2 {
                    #expect(try await cluster.join("c", with: valid, ["--url", cluster.url(of: "b")]).status == 0)
                }
                #expect(!FileManager.default.fileExists(atPath: workspace.path + "/c/cluster/ca-key.pem"))

                for token in cluster.tokens { #expect(!(a.log + b.log).contains(Self.part(3, of: token))) }
                #expect(!(a.log + b.log).contains("PRIVATE KEY"))
                let key = workspace.path + "/rotated"
                #expect(try await a.command(["keys", "rotate", "--out", key]).status == 0)
                try await cluster.add("d", with: try await cluster.token(at: a), seeing: a)
                let text = try workspace.text(of: key).trimmingCharacters(in: .newlines)
                let hex = try #require(Data(base64Encoded: text)).map { String(format: "%02x", $0) }.joined()
                for node in cluster.nodes { #expect(!node.log.contains(text) && !node.log.contains(hex)) }
            }
        }

        @Test func `a cluster outlasts its key, its certificates and all its machines, and a context follows it`()
            async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let cluster = try await TokenCluster("a", in: workspace)
                let a = cluster.nodes[0]
                let settings = "cluster.certificate-ttl = \"10s\"\n"
                #expect(try await a.apply(settings, in: workspace).status == 0)
                let token = try await cluster.token(at: a, ["--reusable"])
                #expect(try await a.command(["keys", "rotate"]).status == 0)
                let b = try await cluster.add("b", with: token, seeing: a)
                #expect(try await a.command(["doctor"]).output.contains("only one signer"))

                // The certificate expires while its node is down.
                try await b.stop()
                let c = try await cluster.add("c", with: try await cluster.token(at: a, ["--signer"]), seeing: a)
                #expect(try await a.command(["keys", "rotate"]).status == 0)
                try await eventually("the certificate of b expires") {
                    try await workspace.run(["openssl", "x509", "-checkend", "0", "-in", b.root + "/cluster/cert.pem"])
                        .status == 1
                }
                try await b.start()
                try await eventually("the context learns of b and c", state: { b.log }) {
                    _ = try await cluster.client(["status"])
                    let text = try workspace.text(of: workspace.path + "/contexts/127.0.0.1/context.json")
                    return ["b", "c"].allSatisfy { text.contains(cluster.apiAddress(of: $0)) }
                }

                try await a.stop()
                let d = try await cluster.add("d", with: token, seeing: c, ["--url", cluster.url(of: "b")])
                try await b.stop()
                #expect(try await d.settings() == settings)
                try await eventually("d renews its certificate", state: { d.log }) {
                    d.log.contains("renewed the node's certificate")
                }
                let built = try await cluster.client([
                    "build", "--build-context", base.argument, try workspace.context("FROM base\nRUN true"),
                ])
                #expect(built.status == 0, "\(built)")
            }
        }

        @Test func `a removed node returns by neither a token, a second identity nor a key that it installed`()
            async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let cluster = try await TokenCluster("a", in: workspace)
                let a = cluster.nodes[0]
                let b = try await cluster.add("b", with: try await cluster.token(at: a), seeing: a)
                let bad = try await cluster.add("bad", with: try await cluster.token(at: a), seeing: a)
                let ownToken = try await cluster.token(at: bad, ["--reusable"])
                let planted = try await TestCluster.writeKey(in: workspace, as: "planted")
                #expect(try await bad.command(["keys", "install", planted]).status == 0)
                // A former member gets new keys during the grace period of an ordinary rotation.
                let second = try await cluster.add("second", with: ownToken, seeing: a)
                try await second.stop()

                let unconfirmed = try await a.command(["remove", "bad"])
                #expect(unconfirmed.status == 64)
                #expect(unconfirmed.output.contains(/\nb .*gets the new key/), "\(unconfirmed)")
                #expect(try await a.command(["remove", "--keep-keys", "bad"]).errors.contains("is running"))
                let build = try b.startBuild(
                    try workspace.context("FROM base\n" + (0..<4).map { "RUN sleep 1; echo \($0)\n" }.joined()),
                    base: base)
                let removed = try await a.command(["remove", "--yes", "bad"])
                #expect(removed.output.contains("The new key is at a, b."), "\(removed)")
                #expect(try await build.end().status == 0)
                #expect(a.log.contains(/outcome=removed.*:bad .*audit/))

                let keys = try await a.command(["keys", "list"]).output
                #expect(keys.split(separator: "\n").count == 2)
                #expect(try await b.command(["keys", "list"]).output == keys)
                #expect(try await cluster.join("third", with: ownToken).errors.contains("is revoked"))
                let refused = try await bad.build(try workspace.context("FROM base"), base: base)
                #expect(refused.errors.contains("was removed from its cluster"), "\(refused)")
                try await bad.stop()
                #expect(
                    try await cluster.join("bad", with: try await cluster.token(at: a)).errors.contains("was removed"))

                let refusals = {
                    try await a.command(["status", "--format", "json"]).output.firstMatch(
                        of: /"handshakesWithWrongKey":(\d+)/
                    ).map { String($0.1) }
                }
                let before = try await refusals()
                try await second.start()
                try await eventually("the second identity is refused") { try await refusals() != before }
                let stranger = try TestNode(
                    "stranger", in: workspace, join: [try await b.peerAddress()], keyFile: planted, slots: 0)
                try await stranger.start()
                try await eventually("the installed key is refused") { stranger.log.contains("refuses this node") }
                #expect(try await a.status().alive == ["a", "b"])
                #expect(try await b.status().state(of: "bad") == nil)

                // A node that was away returns with a new token, and the others restart without help.
                try await second.stop()
                #expect(try await cluster.join("second", with: try await cluster.token(at: b)).status == 0)
                try await b.crash()
                for node in [second, b] {
                    try await node.start()
                    try await node.waitForMember("a", "alive", within: 60)
                }
            }
        }
    }
}

import Authorization
import ClusterKeys
import ClusterModel
import Interfaces
import Login
import Sodium
import Testing

@testable import Daemon
@testable import NodeFixtures

@Suite(.timeLimit(.minutes(2)))
struct AccessTokenSignerTests {
    private let token: AccessToken

    init() throws {
        token = try AccessToken(for: .unauthenticatedAdmin, scope: .root, repositories: [], seconds: 60, at: 0)
    }

    private func signer(_ ring: ClusterKeyRing, cluster: String = "default") -> AccessTokenSigner {
        AccessTokenSigner(clusterName: cluster) { ring }
    }

    @Test func `after a key rotation, every node accepts only the tokens of the new key`() async throws {
        let ring = ClusterKeyRing(primary: try .generate())
        try await TestCluster.with(2, keys: { _ in ring }) { [token] cluster in
            let before = try cluster.nodes[0].signToken(token, for: .pull)
            _ = try await cluster.nodes[0].changeKeys(.rotate(nil))
            let after = try cluster.nodes[0].signToken(token, for: .pull)
            #expect(after != before)
            #expect(cluster.nodes[1].verifyToken(before, for: .pull) == nil)
            #expect(cluster.nodes[1].verifyToken(after, for: .pull) == token)
        }
    }

    @Test func `a token lasts while its key is installed, and not during the grace period`() throws {
        let (old, new) = (try ClusterKey.generate(), try ClusterKey.generate())
        var ring = ClusterKeyRing(primary: old, others: [new])
        let text = try signer(ring).sign(token, for: .pull)
        try ring.use(new.fingerprint)
        #expect(signer(ring).verify(text, for: .pull) == token)
        try ring.remove(old.fingerprint, graceSeconds: .max, now: 0)
        #expect(signer(ring).verify(text, for: .pull) == nil)
    }

    @Test func `a token is refused by other clusters, and after any change`() throws {
        let ring = ClusterKeyRing(primary: try .generate())
        let own = signer(ring)
        let text = try own.sign(token, for: .pull)
        #expect(signer(ring, cluster: "other").verify(text, for: .pull) == nil)
        #expect(signer(ClusterKeyRing(primary: try .generate())).verify(text, for: .pull) == nil)
        // The last group of base64 has padding bits.
        for index in text.indices.dropLast(4) {
            var changed = text
            changed.replaceSubrange(index...index, with: text[index] == "A" ? "B" : "A")
            #expect(own.verify(changed, for: .pull) == nil)
            #expect(own.verify(String(text[..<index]), for: .pull) == nil)
        }
    }

    @Test func `a token is valid for one purpose, also with the prefix of the other`() throws {
        let own = signer(ClusterKeyRing(primary: try .generate()))
        let (pull, dashboard) = (try own.sign(token, for: .pull), try own.sign(token, for: .dashboard))
        #expect(own.verify(dashboard, for: .dashboard) == token)
        for text in [dashboard, "pbt1_" + dashboard.dropFirst(5)] {
            #expect(own.verify(text, for: .pull) == nil)
        }
        for text in [pull, "pbd1_" + pull.dropFirst(5)] { #expect(own.verify(text, for: .dashboard) == nil) }
    }
}

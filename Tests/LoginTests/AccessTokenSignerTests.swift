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

    private func signer(_ ring: ClusterKeyRing, cluster: String = "default") throws -> AccessTokenSigner {
        try AccessTokenSigner(clusterName: cluster) { ring }
    }

    @Test func `every node accepts tokens from before and after a key rotation`() async throws {
        let ring = ClusterKeyRing(primary: try .generate())
        try await TestCluster.with(2, keys: { _ in ring }) { [token] cluster in
            let before = try cluster.nodes[0].signToken(token, for: .pull)
            _ = try await cluster.nodes[0].changeKeys(.rotate)
            let after = try cluster.nodes[0].signToken(token, for: .pull)
            #expect(after != before)
            #expect(cluster.nodes[1].verifyToken(before, for: .pull) == token)
            #expect(cluster.nodes[1].verifyToken(after, for: .pull) == token)
        }
    }

    @Test func `a token ends with the grace period of its key`() throws {
        let (old, new) = (try ClusterKey.generate(), try ClusterKey.generate())
        var ring = ClusterKeyRing(primary: old, others: [new])
        let text = try signer(ring).sign(token, for: .pull)
        try ring.use(new.fingerprint)
        try ring.remove(old.fingerprint, graceSeconds: 10, now: 0)
        #expect(try signer(ring).verify(text, for: .pull, at: 9) == token)
        #expect(try signer(ring).verify(text, for: .pull, at: 10) == nil)
    }

    @Test func `a token is refused by other clusters, and after any change`() throws {
        let ring = ClusterKeyRing(primary: try .generate())
        let own = try signer(ring)
        let text = try own.sign(token, for: .pull)
        #expect(try signer(ring, cluster: "other").verify(text, for: .pull, at: 0) == nil)
        #expect(try signer(ClusterKeyRing(primary: try .generate())).verify(text, for: .pull, at: 0) == nil)
        // The last group of base64 has padding bits.
        for index in text.indices.dropLast(4) {
            var changed = text
            changed.replaceSubrange(index...index, with: text[index] == "A" ? "B" : "A")
            #expect(own.verify(changed, for: .pull, at: 0) == nil)
            #expect(own.verify(String(text[..<index]), for: .pull, at: 0) == nil)
        }
    }

    @Test func `a token is valid for one purpose, also with the prefix of the other`() throws {
        let own = try signer(ClusterKeyRing(primary: try .generate()))
        let (pull, dashboard) = (try own.sign(token, for: .pull), try own.sign(token, for: .dashboard))
        #expect(own.verify(dashboard, for: .dashboard, at: 0) == token)
        for text in [dashboard, "pbt1_" + dashboard.dropFirst(5)] {
            #expect(own.verify(text, for: .pull, at: 0) == nil)
        }
        for text in [pull, "pbd1_" + pull.dropFirst(5)] { #expect(own.verify(text, for: .dashboard, at: 0) == nil) }
    }

    @Test func `the public default key signs no token`() throws {
        let (first, second) = (try signer(try .withoutKey()), try signer(try .withoutKey()))
        #expect(first.verify(try first.sign(token, for: .pull), for: .pull, at: 0) == token)
        #expect(first.verify(try second.sign(token, for: .pull), for: .pull, at: 0) == nil)
    }
}

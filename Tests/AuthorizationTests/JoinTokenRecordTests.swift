import Authorization
import ClusterModel
import Testing

@Suite struct JoinTokenRecordTests {
    private static let signer = PeerID(rawValue: 1)

    private static func token(_ kind: JoinTokenRecord.Kind = .singleUse) -> JoinTokenRecord {
        JoinTokenRecord(
            id: "id", kind: kind, secretHash: [1], keyMark: [2], expiry: 100, hosts: ["a"], creator: "admin",
            signer: signer)
    }

    private static func redeem(
        _ token: JoinTokenRecord, by machine: UInt8 = 7, at node: PeerID = signer, keyMark: UInt8 = 2, now: Int64 = 99
    ) -> JoinTokenRecord? {
        try? token.redeemed(by: [machine], at: node, keyMark: [keyMark], now: now)
    }

    @Test(arguments: [JoinTokenRecord.Kind.singleUse, .signer])
    func `a token for one machine admits only that one, and only at its signer`(kind: JoinTokenRecord.Kind) throws {
        let used = try #require(Self.redeem(Self.token(kind)))
        #expect(Self.redeem(used) == used)
        #expect(Self.redeem(used, by: 8) == nil)
        #expect(Self.redeem(Self.token(kind), at: PeerID(rawValue: 2)) == nil)
    }

    @Test func `a reusable token admits any machine at any signer`() throws {
        let used = try #require(Self.redeem(Self.token(.reusable)))
        #expect(Self.redeem(used, by: 8, at: PeerID(rawValue: 2)) == Self.token(.reusable))
    }

    @Test(arguments: [JoinTokenRecord.Kind.singleUse, .reusable])
    func `an expiry, a revocation and a removal end a token, also for its machine`(kind: JoinTokenRecord.Kind) throws {
        var used = try #require(Self.redeem(Self.token(kind)))
        #expect(Self.redeem(used, now: 100) == nil)
        #expect(Self.redeem(used, keyMark: 3) == nil)
        used.isRevoked = true
        #expect(Self.redeem(used) == nil)
    }

    @Test func `a revocation supersedes a use, and a use the new token`() throws {
        var revoked = Self.token()
        revoked.isRevoked = true
        let versions = [Self.token(), try #require(Self.redeem(Self.token())), revoked]
        for (index, version) in versions.enumerated() {
            #expect(versions.map(version.supersedes) == versions.indices.map { $0 < index })
            #expect(try JoinTokenRecord(decoding: version.encoded) == version)
        }
    }

    @Test func `a certificate of 30 days is renewed after ten, and is reported only if that fails for long`() {
        let day = 86_400
        let lifetime = CertificateLifetime(start: -CertificateLifetime.clockSkewSeconds, end: 30 * day)
        #expect(lifetime.renewalTime == 10 * day)
        #expect([22, 23, 31].map { lifetime.isExpiring(at: $0 * day) } == [false, true, true])
        #expect(
            [334, 336].map { CertificateLifetime(start: 0, end: 365 * day).isExpiring(at: $0 * day) } == [false, true])
    }
}

import ClusterModel
import Testing

@testable import ClusterKeys

/// The replacement of a ring at the removal of a node, which has installed a key of its own.
@Suite struct KeyReplacementTests {
    private typealias Rotation = KeyRotation<NumberedKey>

    private static let now = Rotation.Moment(now: .zero + .seconds(1_000), unixSeconds: 1_000)
    private static let fresh = KeyRing<NumberedKey>(entries: [.init(key: NumberedKey(9), generation: 1)], mapKey: [9])
    private let planted: KeyRing<NumberedKey>

    init() throws {
        var ring = KeyRing<NumberedKey>.of()
        try ring.install(NumberedKey(5))
        planted = ring
    }

    @Test func `no earlier key admits anybody, not even a former member`() {
        var node = Rotation(ring: planted, settings: .init(graceSeconds: 100))
        let member = PeerID(rawValue: 1)
        _ = node.handle(.membersKnown([member]), at: Self.now)
        _ = node.handle(.replaced(by: Self.fresh), at: Self.now)
        #expect(node.ring.entries.map(\.fingerprint) == [NumberedKey(9).fingerprint])
        #expect(node.ring.mapKey == Self.fresh.mapKey)
        for entry in planted.entries { #expect(!node.ring.admits(member, with: entry.fingerprint, at: 1_000)) }
    }

    @Test func `a ring from before is neither merged nor answered, also in an exchange that was under way`() throws {
        var node = Rotation(ring: .of(), settings: .init(graceSeconds: 100))
        let started = node.handle(.keyMismatch(PeerID(rawValue: 1), PeerAddress(host: "h", port: 1)), at: Self.now)
        let number = try #require(
            started.compactMap { if case .exchange(let number, _, _, _) = $0 { number } else { nil } }.first)
        _ = node.handle(.replaced(by: Self.fresh), at: Self.now)
        let replaced = node.ring
        func isAnswered(_ ring: KeyRing<NumberedKey>) -> Bool {
            node.handle(.exchangeRequested(token: 1, ring), at: Self.now).contains {
                if case .answer = $0 { true } else { false }
            }
        }
        _ = node.handle(.exchangeAnswered(number: number, planted), at: Self.now)
        #expect(!isAnswered(planted))
        #expect(node.ring == replaced)
        #expect(isAnswered(Self.fresh))
    }
}

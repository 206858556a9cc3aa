import ClusterModel
import Testing

@testable import ClusterKeys

struct DialKeysTests {
    private static let here = PeerAddress(host: "10.0.0.1", port: 1)
    private static let keys = (1...3).map { KeyFingerprint(rawValue: UInt64($0)) }
    private let keys = Self.keys

    @Test func `a peer that refuses a handshake is dialed with each key in turn`() {
        var dial = DialKeys(addressesMax: 2)
        var tried: [KeyFingerprint?] = []
        for _ in 0..<4 {
            tried.append(dial.key(for: Self.here, of: keys))
            dial.failed(at: Self.here)
        }
        #expect(tried == [keys[0], keys[1], keys[2], keys[0]])
        #expect(dial.key(for: PeerAddress(host: "10.0.0.1", port: 2), of: keys) == keys[0])
        #expect(dial.key(for: Self.here, of: []) == nil)
    }

    @Test func `a peer's observed key is used until the peer agrees or refuses, or the key expires`() {
        var dial = DialKeys(addressesMax: 2)
        dial.heard(keys[2], at: Self.here, sealing: keys[0])
        #expect(dial.key(for: Self.here, of: keys) == keys[2])
        #expect(dial.key(for: Self.here, of: Array(keys.prefix(2))) == keys[0])
        dial.failed(at: Self.here)
        #expect(dial.key(for: Self.here, of: keys) == keys[1])
        dial.heard(keys[2], at: Self.here, sealing: keys[0])
        dial.agreed(at: Self.here)
        #expect(dial.key(for: Self.here, of: keys) == keys[0])
        dial.heard(keys[1], at: Self.here, sealing: keys[0])
        dial.heard(keys[0], at: Self.here, sealing: keys[0])
        #expect(dial.key(for: Self.here, of: keys) == keys[0])
    }

    @Test func `the number of tracked addresses is bounded`() {
        var dial = DialKeys(addressesMax: 2)
        for port in UInt16(1)...3 { dial.heard(keys[2], at: PeerAddress(host: "h", port: port), sealing: keys[0]) }
        #expect(dial.key(for: PeerAddress(host: "h", port: 2), of: keys) == keys[2])
        #expect(dial.key(for: PeerAddress(host: "h", port: 3), of: keys) == keys[0])
    }

    @Test func `contact with a peer resets its dial key to the primary key`() {
        for agrees in [true, false] {
            var dial = DialKeys(addressesMax: 2)
            dial.failed(at: Self.here)
            if agrees { dial.agreed(at: Self.here) } else { dial.heard(keys[0], at: Self.here, sealing: keys[0]) }
            #expect(dial.key(for: Self.here, of: keys) == keys[0])
        }
    }

    @Test func `a tracked address is still updated when the table is full`() {
        let addresses = (UInt16(1)...3).map { PeerAddress(host: "h", port: $0) }
        var dial = DialKeys(addressesMax: 2)
        for address in addresses {
            dial.heard(keys[2], at: address, sealing: keys[0])
            dial.heard(keys[1], at: address, sealing: keys[0])
        }
        #expect(addresses.map { dial.key(for: $0, of: keys) } == [keys[1], keys[1], keys[0]])
        dial = DialKeys(addressesMax: 2)
        for address in addresses { for _ in 0..<2 { dial.failed(at: address) } }
        #expect(addresses.map { dial.key(for: $0, of: keys) } == [keys[2], keys[2], keys[0]])
    }
}

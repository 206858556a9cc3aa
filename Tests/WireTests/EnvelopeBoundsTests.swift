import ClusterKeys
import ClusterModel
import Sodium
import Testing

@testable import Wire

/// The exact limits of the envelope and of replay windows.
@Suite struct `Datagram envelope limits` {
    private static func seal(_ ring: ClusterKeyRing, node: UInt64 = 1, boot: UInt64 = 10) throws -> DatagramCipher {
        try DatagramCipher(keys: ring, clusterName: "c", node: node, bootID: boot)
    }

    private static func open(_ seal: inout DatagramCipher, _ packet: [UInt8], now: UInt64 = 0) -> DatagramCipher.Result
    {
        var bytes = packet
        return seal.open(&bytes, now: now)
    }

    private static func fields(
        _ seal: inout DatagramCipher, _ packet: [UInt8], now: UInt64 = 0
    ) -> DatagramCipher.Opened? {
        guard case .opened(let opened) = open(&seal, packet, now: now) else { return nil }
        return opened
    }

    @Test func `the last eight expired keys are distinguished from foreign keys`() throws {
        let rings = try (0..<10).map { _ in ClusterKeyRing(primary: try .generate()) }
        let packets = try rings.map { ring in
            var sender = try Self.seal(ring, node: 2)
            return sender.seal([1], for: nil)
        }
        var receiver = try Self.seal(rings[0])
        for ring in rings[1...8] { try receiver.replaceKeys(ring) }
        do { let found = Self.open(&receiver, packets[0]); #expect(found == .dropped(.retiredKey)) }
        try receiver.replaceKeys(rings[9])
        do { let found = Self.open(&receiver, packets[0]); #expect(found == .dropped(.foreign)) }
        for packet in packets[1...8] {
            let found = Self.open(&receiver, packet)
            #expect(found == .dropped(.retiredKey))
        }
        do { let found = Self.fields(&receiver, packets[9]); #expect(found != nil) }
        // Two alternating keys do not evict the others.
        for _ in 0..<8 {
            try receiver.replaceKeys(rings[8])
            try receiver.replaceKeys(rings[9])
        }
        do { let found = Self.open(&receiver, packets[2]); #expect(found == .dropped(.retiredKey)) }
        do { let found = Self.fields(&receiver, packets[9]); #expect(found != nil) }
    }

    @Test func `a datagram with an unknown version or unknown flags is dropped as unknownVersion`() throws {
        let ring = ClusterKeyRing(primary: try .generate())
        var (sender, receiver) = try (Self.seal(ring), Self.seal(ring, node: 2))
        var packet = sender.seal([1, 2], for: nil)
        for first in [0x00, 0x10, 0x20, 0xF0, 0x34, 0x38, 0x3F] as [UInt8] {
            packet[0] = first
            let found = Self.open(&receiver, packet)
            #expect(found == .dropped(.unknownVersion), "\(first)")
        }
        for first in [0x31, 0x32, 0x33] as [UInt8] {
            packet[0] = first
            let found = Self.open(&receiver, packet)
            #expect(found == .dropped(.forged), "\(first)")
        }
    }

    @Test func `a decrypted packet reports its binding and its key`() throws {
        let (old, new) = try (ClusterKey.generate(), ClusterKey.generate())
        var ring = ClusterKeyRing(primary: old)
        var sender = try Self.seal(ring)
        let receiverID = DatagramCipher.Receiver(node: 2, bootID: 20)
        var receiver = try Self.seal(ring, node: 2, boot: 20)
        let bound = sender.seal([1], for: receiverID)
        let open = sender.seal([2], for: nil)
        do {
            let (first, second) = (Self.fields(&receiver, bound), Self.fields(&receiver, open))
            #expect(first?.isBound == true && second?.isBound == false)
            #expect(first?.isPrimary == true && first?.isRetired == false && first?.key == old.fingerprint)
            #expect(first?.node == 1 && first?.bootID == 10 && first?.counter == 1 && second?.counter == 2)
        }
        try ring.install(new)
        try ring.use(new.fingerprint)
        try receiver.replaceKeys(ring)
        do {
            let found = Self.fields(&receiver, open)
            #expect(found?.isPrimary == false && found?.isRetired == false && found?.key == old.fingerprint)
        }
        try ring.remove(old.fingerprint, graceSeconds: 100, now: 1_000)
        try receiver.replaceKeys(ring)
        do {
            let found = Self.fields(&receiver, open, now: 1_099)
            #expect(found?.isPrimary == false && found?.isRetired == true)
        }
    }

    @Test func `after a new boot ID packets carry it, and only bound packets for it are accepted`() throws {
        let ring = ClusterKeyRing(primary: try .generate())
        var (sender, receiver) = try (Self.seal(ring), Self.seal(ring, node: 2, boot: 20))
        let before = sender.seal([1], for: DatagramCipher.Receiver(node: 2, bootID: 20))
        let after = sender.seal([1], for: DatagramCipher.Receiver(node: 2, bootID: 21))
        receiver.advanceBootID(21)
        do { let found = Self.open(&receiver, before); #expect(found == .dropped(.forged)) }
        do { let found = Self.fields(&receiver, after); #expect(found?.counter == 2) }
        let answer = receiver.seal([1], for: nil)
        do { let found = Self.fields(&sender, answer); #expect(found?.bootID == 21 && found?.node == 2) }
    }

    @Test func `padding must be the marker followed by zeros`() throws {
        let key = try ClusterKey.generate()
        let ring = ClusterKeyRing(primary: key)
        var (sender, receiver) = try (Self.seal(ring), Self.seal(ring, node: 2))
        let sealing = SealingKey(try key.derive("peerbuild datagram 1"))
        /// Encrypts `plain` with the padded flag, under a header from the sender.
        func packet(_ plain: [UInt8]) -> [UInt8] {
            var bytes = Array(sender.seal([], for: nil)[..<DatagramCipher.headerBytes])
            bytes[0] |= 2
            let header = bytes + Array("c".utf8) + [UInt8](repeating: 0, count: 16)
            bytes += plain + [UInt8](repeating: 0, count: SealingKey.tagBytes)
            sealing.seal(&bytes, range: 36..<36 + plain.count, nonceAt: 12, authenticating: header)
            return bytes
        }
        do { let found = Self.fields(&receiver, packet([7, 0x80, 0, 0])); #expect(found != nil) }
        for plain in [[7, 0, 0], [7, 0x81, 0], [0, 0], []] as [[UInt8]] {
            let found = Self.open(&receiver, packet(plain))
            #expect(found == .dropped(.forged), "\(plain)")
        }
    }

    @Test func `a packet is padded to exactly the requested size`() throws {
        var sender = try Self.seal(ClusterKeyRing(primary: .generate()))
        for (count, padded, flags) in [(100, 153, 2), (100, 152, 0), (100, 151, 0), (0, 0, 0)] as [(Int, Int, UInt8)] {
            let packet = sender.seal([UInt8](repeating: 9, count: count), for: nil, paddedTo: padded)
            #expect(packet.count == max(padded, count + 52) && packet[0] == 0x30 | flags)
        }
    }

    @Test(arguments: UInt64(0)..<20) func `a replay window admits each new counter within 1,024 once`(
        _ seed: UInt64
    ) {
        var random = SplitMix64(seed: seed)
        var window = ReplayWindow(width: ReplayGuard.windowWidth)
        var seen: Set<UInt64> = []
        var newest: UInt64 = UInt64.random(in: 0...70, using: &random)
        var isFirst = true
        for _ in 0..<6_000 {
            var counter = newest
            if !isFirst {
                switch UInt64.random(in: 0..<10, using: &random) {
                case 0..<5: counter += UInt64.random(in: 0...3, using: &random)
                case 5: counter += UInt64.random(in: 0...200, using: &random)
                case 6 where UInt64.random(in: 0..<20, using: &random) == 0:
                    counter += [64, 1_023, 1_024, 1_025, 1_087, 1_088, 5_000].randomElement(using: &random) ?? 0
                default: counter -= min(newest, UInt64.random(in: 0...1_100, using: &random))
                }
            }
            isFirst = false
            let isTooOld = newest >= 1_024 && counter <= newest - 1_024
            let isAdmitted = window.admit(counter)
            #expect(isAdmitted == (!isTooOld && !seen.contains(counter)), "\(counter) with \(newest)")
            seen.insert(counter)
            newest = max(newest, counter)
        }
        #expect(newest > 10_000)
    }

    @Test func `a sender's first counter may be zero, and a large jump clears the window`() {
        var window = ReplayWindow(width: ReplayGuard.windowWidth)
        let zero = [window.admit(0), window.admit(0)]
        #expect(zero == [true, false])
        // 17 words later, in the same slot of the window's memory.
        let around = [window.admit(1_088), window.admit(1_088), window.admit(64), window.admit(65)]
        #expect(around == [true, false, false, true])
        for counter in 65...1_088 as ClosedRange<UInt64> { _ = window.admit(counter) }
        for step in 1...40 as ClosedRange<UInt64> {
            // All slots must be clear after a jump over the whole window.
            let newest = 1_088 + step * 4_000
            let isFresh = window.admit(newest)
            #expect(isFresh)
            for back in 1...1_023 as ClosedRange<UInt64> {
                let isNew = window.admit(newest - back)
                #expect(isNew)
            }
        }
    }

    @Test func `the least recently active senders are evicted, and a new boot starts an empty window`() {
        var replays = ReplayGuard(sendersMax: 8)
        func admit(_ node: UInt64, _ boot: UInt64 = 1, _ counter: UInt64 = 1) -> ReplayGuard.Verdict {
            replays.admit(node: node, bootID: boot, counter: counter)
        }
        for node in 1...8 as ClosedRange<UInt64> { _ = admit(node) }
        #expect(admit(1, 1, 2) == .fresh)
        // The ninth sender evicts the two that have been silent longest.
        #expect(admit(9) == .fresh)
        #expect(replays.sendersCount == 7)
        for node in [1, 4, 5, 6, 7, 8, 9] as [UInt64] { #expect(admit(node) == .replayed, "\(node)") }
        #expect(admit(2) == .fresh)
        #expect(replays.sendersCount == 8)
        #expect(admit(1, 2, 2) == .fresh, "the counters of another boot")
        #expect(admit(1, 2, 2) == .replayed)
        #expect(admit(1, 1, 99) == .staleBoot)
    }

    @Test func `the rate-limited log tracks 256 causes, and one more evicts the oldest`() {
        var log = RateLimitedLog<Int>()
        let start = ContinuousClock.now
        for cause in 0..<256 { _ = log.due(cause, at: start) }
        let known = [
            log.due(0, at: start), log.due(255, at: start + .seconds(59)), log.due(0, at: start + .seconds(60)),
        ]
        #expect(known == [nil, nil, 1])
        let kept = log.due(255, at: start + .seconds(59))
        #expect(kept == nil, "one that is due again is no further cause")
        let more = log.due(256, at: start + .seconds(60))
        let others = [log.due(255, at: start + .seconds(59)), log.due(1, at: start + .seconds(59))]
        #expect(more == 0 && others == [nil, 0])
    }
}

@Suite struct `Address validation limits` {
    private let now = ContinuousClock.now
    private let address = PeerAddress(host: "10.0.0.9", port: 7_946)
    private let peer = DatagramCipher.Receiver(node: 4, bootID: 2)

    private func address(_ number: Int) -> PeerAddress { PeerAddress(host: "10.0.0.8", port: UInt16(number)) }

    @Test func `packets stay bound for eight unanswered sends and ten minutes`() {
        var validator = AddressValidator()
        func permit(_ later: Duration = .zero) -> AddressValidator.Permit {
            validator.permit(100, to: address, now: now + later)
        }
        validator.know(peer, at: address, now: now)
        for _ in 0..<8 { #expect(permit() == .bound(peer)) }
        #expect(permit() == .open(isKnown: true))
        validator.recordReceived(peer, at: address, bytes: 50, isBound: false, now: now + .seconds(5))
        #expect(permit(.seconds(605) - .nanoseconds(1)) == .bound(peer))
        #expect(permit(.seconds(605)) == .open(isKnown: true))
        #expect(validator.permit(100, to: address(1), now: now) == .open(isKnown: false))
    }

    @Test func `an address's credit equals the bytes received, up to one maximum datagram`() {
        var validator = AddressValidator()
        func permit(_ bytes: Int) -> AddressValidator.Permit { validator.permit(bytes, to: address, now: now) }
        validator.recordReceived(peer, at: address, bytes: 60, isBound: false, now: now)
        validator.recordReceived(peer, at: address, bytes: 40, isBound: false, now: now)
        #expect(permit(101) == .withheld)
        #expect(permit(100) == .bound(peer))
        #expect(permit(1) == .withheld)
        for _ in 0..<3 { validator.recordReceived(peer, at: address, bytes: 8_000, isBound: false, now: now) }
        #expect(permit(8_901) == .withheld)
        #expect(permit(8_900) == .bound(peer))
        validator.recordReceived(peer, at: address, bytes: 10, isBound: false, now: now)
        for _ in 0..<8 { #expect(permit(1) == .bound(peer)) }
        #expect(permit(1) == .open(isKnown: false), "who has proved nothing is a stranger")
    }

    @Test func `validation of an address survives the node's restart but does not extend to another node`() {
        var validator = AddressValidator()
        let restarted = DatagramCipher.Receiver(node: 4, bootID: 3)
        validator.recordReceived(peer, at: address, bytes: 10, isBound: true, now: now)
        validator.recordReceived(restarted, at: address, bytes: 10, isBound: false, now: now)
        #expect(validator.permit(9_000, to: address, now: now) == .bound(restarted))
        let other = DatagramCipher.Receiver(node: 5, bootID: 3)
        validator.recordReceived(other, at: address, bytes: 10, isBound: false, now: now)
        #expect(validator.permit(11, to: address, now: now) == .withheld)
        validator.recordReceived(restarted, at: address, bytes: 10, isBound: false, now: now)
        #expect(validator.permit(9_000, to: address, now: now) == .withheld, "it has to prove it anew")
    }

    @Test func `the member table overrides an address's node if it has a newer boot or another node`() {
        var validator = AddressValidator()
        func receiver() -> AddressValidator.Permit { validator.permit(1, to: address, now: now) }
        validator.recordReceived(peer, at: address, bytes: 100, isBound: false, now: now)
        validator.know(peer, at: address, now: now)
        #expect(validator.permit(101, to: address, now: now) == .withheld, "the same boot ID changes nothing")
        let newer = DatagramCipher.Receiver(node: 4, bootID: 3)
        validator.know(newer, at: address, now: now)
        #expect(validator.permit(101, to: address, now: now) == .bound(newer))
        validator.know(peer, at: address, now: now)
        #expect(receiver() == .bound(newer))
        let other = DatagramCipher.Receiver(node: 9, bootID: 1)
        validator.know(other, at: address, now: now)
        #expect(receiver() == .bound(other))
    }

    @Test func `a packet of an earlier boot validates nothing and earns only its own size as credit`() {
        var validator = AddressValidator()
        let stale = DatagramCipher.Receiver(node: 4, bootID: 1)
        let isFirst = validator.recordStale(stale, at: address, bytes: 50, now: now)
        #expect(isFirst)
        #expect(validator.permit(51, to: address, now: now) == .withheld)
        #expect(validator.permit(50, to: address, now: now) == .bound(stale))
        validator.recordReceived(peer, at: address, bytes: 10, isBound: true, now: now)
        let taken = validator.recordStale(stale, at: address, bytes: 50, now: now)
        #expect(!taken)
        #expect(validator.permit(9_000, to: address, now: now) == .bound(peer))
    }

    @Test func `at most 4,096 addresses are tracked, and stale ones make room for new ones`() {
        var validator = AddressValidator()
        for port in 0..<4_095 { validator.know(peer, at: address(port), now: now) }
        validator.recordReceived(peer, at: address(4_095), bytes: 1, isBound: true, now: now + .seconds(1))
        #expect(validator.count == 4_096)
        validator.know(peer, at: address(5_000), now: now + .seconds(1))
        validator.recordReceived(peer, at: address(5_001), bytes: 1, isBound: true, now: now + .seconds(1))
        let isStaleKept = validator.recordStale(peer, at: address(5_002), bytes: 1, now: now + .seconds(1))
        #expect(validator.count == 4_096 && !isStaleKept)
        #expect(validator.permit(1, to: address(5_000), now: now) == .open(isKnown: false))
        // Known addresses are still updated in a full table.
        let newer = DatagramCipher.Receiver(node: 4, bootID: 9)
        validator.know(newer, at: address(7), now: now + .seconds(1))
        #expect(validator.permit(1, to: address(7), now: now + .seconds(2)) == .bound(newer))
        validator.know(peer, at: address(5_000), now: now + .seconds(600))
        #expect(validator.count == 3, "one was heard later, one was named later, one is new")
    }

    @Test func `services beyond 64 are counted together`() {
        var counters = LinkCounters()
        for number in 0..<70 { counters.count(service: "s\(number)") { $0.streamsOpened += 1 } }
        counters.count(service: "s3") { $0.streamsOpened += 1 }
        #expect(counters.services.count == 65 && counters.services["other"]?.streamsOpened == 6)
        #expect(counters.services["s3"]?.streamsOpened == 2)
    }
}

package import ClusterKeys
package import Sodium

/// Encrypts and authenticates datagrams.
///
/// | offset | size | field |
/// | --- | --- | --- |
/// | 0 | 1 | protocol number (high 4 bits), flags (low 4 bits; 1: bound to the receiver; 2: padded) |
/// | 1 | 1 | key ID |
/// | 2 | 2 | cluster tag, by which foreign packets are dropped before any cryptography |
/// | 4 | 8 | node ID, big-endian |
/// | 12 | 24 | the nonce: boot ID and counter, big-endian, and 8 random bytes |
/// | 36 | n | encrypted records; if padded, followed by 0x80 and zeros |
/// | 36 + n | 16 | tag |
///
/// The associated data is the header, the cluster name and, for a bound packet, the receiver's node ID and boot ID.
/// Only that node can decrypt a bound packet, and only until it restarts. A process that is restored from a VM snapshot
/// repeats its boot ID and counters, so every packet takes new random bytes from the kernel.
package struct DatagramCipher: Sendable {
    /// The bytes that encryption adds to a datagram.
    package static let overhead = headerBytes + SealingKey.tagBytes
    static let headerBytes = 36
    static let nonceOffset: Int = headerBytes - SealingKey.nonceBytes
    private static let boundFlag: UInt8 = 1
    private static let paddedFlag: UInt8 = 2
    private static let paddingMark: UInt8 = 0x80
    /// The number of expired keys that are remembered, to distinguish their packets from foreign ones.
    private static let goneMax = 8

    /// The node that a packet is bound to.
    package struct Receiver: Hashable, Sendable {
        package let node: UInt64
        package let bootID: UInt64

        package init(node: UInt64, bootID: UInt64) {
            self.node = node
            self.bootID = bootID
        }
    }

    private struct Label: Hashable {
        let id: UInt8
        let tag: UInt16
    }

    private struct Key {
        let label: Label
        let fingerprint: KeyFingerprint
        let sealing: SealingKey
        let retiredUntil: UInt64?
    }

    /// The authenticated header of a decrypted packet.
    package struct Opened: Hashable, Sendable {
        package let node: UInt64
        package let bootID: UInt64
        package let counter: UInt64
        /// Whether the packet was bound to this boot of this node, which shows that its source is not spoofed.
        package let isBound: Bool
        package let key: KeyFingerprint
        /// Whether it was encrypted with this node's primary key.
        package let isPrimary: Bool
        /// Whether its key is in its grace period.
        package let isRetired: Bool
    }

    package enum Result: Hashable, Sendable {
        /// The packet's array now holds only the plaintext.
        case opened(Opened)
        case dropped(DatagramDrop)
    }

    private var keys: [Key] = []
    private var gone: [Label] = []
    private let clusterName: [UInt8]
    private var own: Receiver
    private var counter: UInt64 = 0
    /// The associated data (header, cluster name, receiver); allocated once and refilled for each packet.
    private var associated: [UInt8]

    package init(keys ring: ClusterKeyRing, clusterName: String, node: UInt64, bootID: UInt64) throws {
        self.clusterName = Array(clusterName.utf8)
        own = Receiver(node: node, bootID: bootID)
        associated =
            [UInt8](repeating: 0, count: Self.headerBytes) + self.clusterName + [UInt8](repeating: 0, count: 16)
        try replaceKeys(ring)
    }

    /// Replaces the keys; the ring's first key encrypts from now on.
    package mutating func replaceKeys(_ ring: ClusterKeyRing) throws {
        let fresh = try ring.entries.map { entry in
            let tag = KeyedHash.hash(Array("cluster tag ".utf8) + clusterName, key: entry.key.secret)
            return Key(
                label: Label(id: entry.key.id, tag: UInt16(tag[0]) << 8 | UInt16(tag[1])),
                fingerprint: entry.fingerprint, sealing: SealingKey(try entry.key.derive("peerbuild datagram 1")),
                retiredUntil: entry.retiredUntil)
        }
        gone += keys.map(\.label).filter { label in !fresh.contains { $0.label == label } }
        gone.removeAll { label in fresh.contains { $0.label == label } }
        gone = gone.suffix(Self.goneMax)
        keys = fresh
    }

    /// The key that encrypts packets.
    var sealingKey: KeyFingerprint { keys[0].fingerprint }

    /// Switches to a higher boot ID; packets bound to the previous one no longer decrypt.
    mutating func advanceBootID(_ bootID: UInt64) { own = Receiver(node: own.node, bootID: bootID) }

    /// Encrypts `bytes` with the next counter.
    ///
    /// The packet is bound to `receiver` and padded to `packetBytes`.
    package mutating func seal(_ bytes: [UInt8], for receiver: Receiver?, paddedTo packetBytes: Int = 0) -> [UInt8] {
        let key = keys[0]
        let padding = max(0, packetBytes - bytes.count - Self.overhead)
        let plain = bytes.count + padding
        counter += 1
        var packet = [UInt8](unsafeUninitializedCapacity: plain + Self.overhead) { buffer, count in
            var flags = PeerProtocol.number << 4
            if receiver != nil { flags |= Self.boundFlag }
            if padding > 0 { flags |= Self.paddedFlag }
            buffer[0] = flags
            buffer[1] = key.label.id
            buffer[2] = UInt8(key.label.tag >> 8)
            buffer[3] = UInt8(truncatingIfNeeded: key.label.tag)
            Self.put(own.node, at: 4, in: buffer)
            Self.put(own.bootID, at: 12, in: buffer)
            Self.put(counter, at: 20, in: buffer)
            Self.put(RandomBytes.seed(), at: 28, in: buffer)
            _ = buffer[Self.headerBytes...].update(fromContentsOf: bytes)
            if padding > 0 {
                buffer[(Self.headerBytes + bytes.count)...].update(repeating: 0)
                buffer[Self.headerBytes + bytes.count] = Self.paddingMark
            }
            count = plain + Self.overhead
            associate(UnsafeRawBufferPointer(rebasing: UnsafeRawBufferPointer(buffer)[..<Self.headerBytes]), receiver)
        }
        key.sealing.seal(
            &packet, range: Self.headerBytes..<Self.headerBytes + plain, nonceAt: Self.nonceOffset,
            authenticating: associated)
        return packet
    }

    /// Returns the reason to drop a packet without decrypting or copying it, if there is one.
    package func rejects(_ packet: UnsafeRawBufferPointer, now: UInt64) -> DatagramDrop? {
        guard packet.count >= Self.overhead else { return .truncated }
        guard packet.count <= WireLimits.datagramBytesMax + Self.overhead else { return .oversized }
        guard packet[0] >> 4 == PeerProtocol.number, packet[0] & 15 <= Self.boundFlag | Self.paddedFlag else {
            return .unknownVersion
        }
        let label = Self.label(packet)
        var wasRetired = gone.contains(label)
        for key in keys where key.label == label {
            guard let until = key.retiredUntil, until <= now else { return nil }
            wasRetired = true
        }
        return wasRetired ? .retiredKey : .foreign
    }

    /// Decrypts a packet in place.
    package mutating func open(_ packet: inout [UInt8], now: UInt64) -> Result {
        if let cause = packet.withUnsafeBytes({ rejects($0, now: now) }) { return .dropped(cause) }
        let label = packet.withUnsafeBytes { Self.label($0) }
        let flags = packet[0] & 15
        let isBound = flags & Self.boundFlag != 0
        packet.withUnsafeBytes { bytes in
            associate(UnsafeRawBufferPointer(rebasing: bytes[..<Self.headerBytes]), isBound ? own : nil)
        }
        for (index, key) in keys.enumerated() where key.label == label {
            if let until = key.retiredUntil, until <= now { continue }
            guard
                let range = key.sealing.open(
                    &packet, range: Self.headerBytes..<packet.count, nonceAt: Self.nonceOffset,
                    authenticating: associated)
            else { continue }
            let opened = packet.withUnsafeBytes { bytes in
                Opened(
                    node: Self.number(bytes, at: 4), bootID: Self.number(bytes, at: 12),
                    counter: Self.number(bytes, at: 20), isBound: isBound, key: key.fingerprint,
                    isPrimary: index == 0, isRetired: key.retiredUntil != nil)
            }
            var end = range.upperBound
            if flags & Self.paddedFlag != 0 {
                guard let mark = packet[range].lastIndex(where: { $0 != 0 }), packet[mark] == Self.paddingMark else {
                    return .dropped(.forged)
                }
                end = mark
            }
            packet.removeLast(packet.count - end)
            packet.removeFirst(Self.headerBytes)
            return .opened(opened)
        }
        return .dropped(.forged)
    }

    // MARK: Bytes

    private mutating func associate(_ header: UnsafeRawBufferPointer, _ receiver: Receiver?) {
        let nameBytes = clusterName.count
        associated.withUnsafeMutableBufferPointer { target in
            for index in header.indices { target[index] = header[index] }
            Self.put(receiver?.node ?? 0, at: Self.headerBytes + nameBytes, in: target)
            Self.put(receiver?.bootID ?? 0, at: Self.headerBytes + nameBytes + 8, in: target)
        }
    }

    private static func label(_ packet: UnsafeRawBufferPointer) -> Label {
        Label(id: packet[1], tag: UInt16(packet[2]) << 8 | UInt16(packet[3]))
    }

    private static func put(_ number: UInt64, at offset: Int, in buffer: UnsafeMutableBufferPointer<UInt8>) {
        for index in 0..<8 { buffer[offset + index] = UInt8(truncatingIfNeeded: number >> UInt64(56 - 8 * index)) }
    }

    private static func number(_ bytes: UnsafeRawBufferPointer, at offset: Int) -> UInt64 {
        UInt64(bigEndian: bytes.loadUnaligned(fromByteOffset: offset, as: UInt64.self))
    }
}

package import ClusterModel
internal import OCI

/// A query whether a peer holds exact cache keys, which confirms a hit in its digest.
package struct HaveQuery: Hashable, Sendable {
    /// A number that the requester chooses and the response repeats.
    package var number: UInt32
    package var keys: [CacheKey]

    /// The number of keys that fit a datagram of 1,200 B.
    package static let keysPerDatagramMax = 35
    /// The maximum number of keys in one stream message.
    package static let keysMax = 8_192

    package init(number: UInt32, keys: [CacheKey]) {
        precondition(keys.count <= Self.keysMax, "more keys than one message takes")
        self.number = number
        self.keys = keys
    }

    /// Returns the number of keys that fit a request of `bytes`.
    package static func keysPerDatagram(bytes: Int) -> Int {
        max(0, min(keysPerDatagramMax, (bytes - headerBytesMax) / Digest.byteCount))
    }

    private static let headerBytesMax = 4 + 2

    /// An upper bound on the encoded size in bytes.
    var byteCount: Int { Self.headerBytesMax + keys.count * Digest.byteCount }

    package func encoded() -> [UInt8] {
        var writer = ByteWriter(capacity: byteCount)
        writer.append(number)
        writer.appendVarint(keys.count)
        for key in keys { writer.append(contentsOf: key.digest.bytes) }
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        number = try reader.read()
        let count = try reader.readVarint("keys", limit: Self.keysMax)
        guard reader.remaining == count * Digest.byteCount else { throw .truncated }
        keys = []
        keys.reserveCapacity(count)
        for _ in 0..<count { keys.append(CacheKey(try reader.readDigest())) }
    }
}

/// The response to a `HaveQuery`, with one entry per key in the query's order.
package struct HaveResponse: Hashable, Sendable {
    package var number: UInt32
    /// The size of each held result's layers; nil for a key that is not held.
    package var sizes: [UInt64?]
    /// The holder's current load.
    package var running: UInt16
    package var queued: UInt16

    package init(number: UInt32, sizes: [UInt64?], running: UInt16, queued: UInt16) {
        precondition(sizes.count <= HaveQuery.keysMax, "more keys than one message takes")
        self.number = number
        self.sizes = sizes
        self.running = running
        self.queued = queued
    }

    package func encoded() -> [UInt8] {
        var writer = ByteWriter(capacity: 32 + sizes.count * 8)
        writer.append(number)
        writer.append(running)
        writer.append(queued)
        writer.appendVarint(sizes.count)
        var bitmap = [UInt8](repeating: 0, count: (sizes.count + 7) / 8)
        for (index, size) in sizes.enumerated() where size != nil { bitmap[index / 8] |= 1 << UInt8(index % 8) }
        writer.append(contentsOf: bitmap)
        for size in sizes.compactMap(\.self) { writer.append(size) }
        return writer.bytes
    }

    package init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        number = try reader.read()
        running = try reader.read()
        queued = try reader.read()
        let count = try reader.readVarint("keys", limit: HaveQuery.keysMax)
        let bitmap = try reader.read(count: (count + 7) / 8)
        sizes = []
        sizes.reserveCapacity(count)
        for index in 0..<count {
            let isHeld = bitmap[index / 8] & (1 << UInt8(index % 8)) != 0
            sizes.append(isHeld ? try reader.read(UInt64.self) : nil)
        }
        if count % 8 != 0, let last = bitmap.last, last >> UInt8(count % 8) != 0 { throw .invalid(field: "bitmap") }
        try reader.finish()
    }
}

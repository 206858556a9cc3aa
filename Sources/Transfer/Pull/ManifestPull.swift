package import OCI

/// Assembles a layer's manifest from the packs of one holder.
package struct ManifestPull: Sendable {
    package let id: Digest
    private var total: Int?
    private var bytes: [UInt8] = []
    private var next = 0

    package init(_ id: Digest) { self.id = id }

    /// Handles the holder's announcement of the manifest size.
    ///
    /// - Throws: `TransferError` for an invalid size, before any memory is allocated.
    package mutating func begin(total: Int64) throws(TransferError) {
        guard self.total == nil else { throw .unexpectedMessage("a second manifest") }
        guard (1...Int64(LayerManifest.encodedBytesMax)).contains(total) else {
            throw .malformedMessage("a manifest of \(total) bytes; \(LayerManifest.encodedBytesMax) is the limit")
        }
        self.total = Int(total)
    }

    /// Returns the required size of pack number `request`, or nil if that pack is not next.
    package func expected(_ request: Int) -> Int? {
        guard let total, request == next, bytes.count < total else { return nil }
        return min(TransferMessage.packBytesMax, total - bytes.count)
    }

    /// Adds the next pack, which must have the expected size.
    ///
    /// Returns the manifest once it is complete.
    package mutating func receive(_ plain: some Collection<UInt8>) throws(TransferError) -> LayerManifest? {
        precondition(
            plain.count == expected(next),
            "pack \(next) of manifest \(id) has \(plain.count) bytes behind \(bytes.count) of \(total ?? 0)")
        bytes.append(contentsOf: plain)
        next += 1
        guard bytes.count == total else { return nil }
        let actual = Digest.of(bytes)
        guard actual == id else { throw .manifestMismatch(expected: id, actual: actual) }
        do throws(ManifestError) { return try LayerManifest(decoding: bytes) } catch { throw .manifest(error) }
    }
}

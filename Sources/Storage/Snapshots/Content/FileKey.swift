internal import OCI
internal import Transfer

/// The name of a file's content in one node's `FileStore`: 102 bits of a salted hash of its digest and size.
///
/// The salt is secret, so nobody can search for a collision, and among 10⁸ files one has a probability of 10⁻¹⁵.
struct FileKey: Hashable, Sendable {
    /// The digits of a path; the first one names a directory.
    static let digits = Array("0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_+".utf8)
    private static let digitCount = 17

    let bits: UInt128

    /// Enough for a sum or a hint, in half the memory.
    var half: UInt64 { UInt64(truncatingIfNeeded: bits) }

    init(bits: UInt128) { self.bits = bits }

    func hash(into hasher: inout Hasher) { hasher.combine(half) }

    init(_ content: ChunkedContent, size: Int64, salt: [UInt8]) {
        var hasher = DigestHasher()
        salt.withUnsafeBytes { hasher.update($0) }
        content.digest.bytes.withUnsafeBytes { hasher.update($0) }
        withUnsafeBytes(of: size.littleEndian) { hasher.update($0) }
        let hash = hasher.finish().bytes.withUnsafeBytes { UInt128(littleEndian: $0.loadUnaligned(as: UInt128.self)) }
        bits = hash >> (128 - 6 * Self.digitCount)
    }

    /// Parses the digits of a `path`.
    init?(digits name: [UInt8]) {
        let values = name.compactMap(Self.digits.firstIndex)
        guard name.count == Self.digitCount, values.count == name.count else { return nil }
        bits = values.reversed().reduce(0) { $0 << 6 | UInt128($1) }
    }

    /// The path below the store's directory.
    var path: [UInt8] {
        var path = [UInt8](repeating: UInt8(ascii: "/"), count: Self.digitCount + 1)
        var rest = bits
        for position in path.indices where position != 1 {
            path[position] = Self.digits[Int(rest & 63)]
            rest >>= 6
        }
        return path
    }
}

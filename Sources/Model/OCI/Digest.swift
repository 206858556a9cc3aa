internal import COpenSSL

/// A SHA-256 content digest, written `sha256:` and 64 lower-case hex digits (OCI image-spec, "Digests").
package struct Digest: Hashable, Sendable, Comparable {
    /// Number of raw bytes in a digest.
    package static let byteCount = 32
    private static let prefix = "sha256:"

    /// The raw hash, in memory order.
    ///
    /// It is stored inline, because a node keeps one for every file of its cached layers.
    private var words: (UInt64, UInt64, UInt64, UInt64) = (0, 0, 0, 0)

    /// The raw hash, `byteCount` bytes.
    package var bytes: [UInt8] {
        withUnsafeBytes(of: words) { [UInt8]($0) }
    }

    /// The first eight bytes as a big-endian number, for keys in which a collision does no harm.
    package var firstWord: UInt64 { words.0.bigEndian }

    /// Wraps raw hash bytes; nil unless there are exactly `byteCount`.
    package init?(bytes: some Sequence<UInt8>) {
        let copy = [UInt8](bytes)
        guard copy.count == Self.byteCount else { return nil }
        words = copy.withUnsafeBytes { $0.loadUnaligned(as: (UInt64, UInt64, UInt64, UInt64).self) }
    }

    /// Parses the `sha256:<hex>` form; nil for any other algorithm, length or letter.
    package init?(_ text: String) {
        guard text.utf8.starts(with: Self.prefix.utf8) else { return nil }
        self.init(digits: Array(text.utf8.dropFirst(Self.prefix.utf8.count)))
    }

    /// Parses 64 lower-case hex digits.
    package init?(hex: some StringProtocol) { self.init(digits: Array(String(hex).utf8)) }

    private init?(digits: [UInt8]) {
        guard digits.count == Self.byteCount * 2 else { return nil }
        var raw: [UInt8] = []
        raw.reserveCapacity(Self.byteCount)
        for index in stride(from: 0, to: digits.count, by: 2) {
            guard let high = Self.value(ofHexDigit: digits[index]), let low = Self.value(ofHexDigit: digits[index + 1])
            else { return nil }
            raw.append(high << 4 | low)
        }
        self.init(bytes: raw)
    }

    /// Hashes content in one call.
    ///
    /// Use `DigestHasher` for streams.
    package static func of(_ content: some Sequence<UInt8>) -> Digest {
        var hasher = DigestHasher()
        hasher.update(content)
        return hasher.finish()
    }

    /// Calls from other targets are not specialized, so arrays have their own method.
    package static func of(_ content: [UInt8]) -> Digest { content.withUnsafeBytes { of($0) } }

    /// Hashes bytes in place, without a copy.
    package static func of(_ content: UnsafeRawBufferPointer) -> Digest {
        var hasher = DigestHasher()
        hasher.update(content)
        return hasher.finish()
    }

    /// Computes the chain id of each layer (OCI image-spec, "Layer ChainID").
    package static func chainIDs(_ diffIDs: [Digest]) -> [Digest] {
        var result: [Digest] = []
        for diffID in diffIDs {
            result.append(result.last.map { Digest.of("\($0) \(diffID)".utf8) } ?? diffID)
        }
        return result
    }

    /// The 64 hex digits without the algorithm.
    package var hex: String {
        let digits: [UInt8] = Self.hexDigits
        return String(unsafeUninitializedCapacity: Self.byteCount * 2) { text in
            withUnsafeBytes(of: words) { bytes in
                for index in 0..<Self.byteCount {
                    text[2 * index] = digits[Int(bytes[index] >> 4)]
                    text[2 * index + 1] = digits[Int(bytes[index] & 15)]
                }
            }
            return Self.byteCount * 2
        }
    }

    package func hash(into hasher: inout Hasher) { withUnsafeBytes(of: words) { hasher.combine(bytes: $0) } }

    package static func == (left: Digest, right: Digest) -> Bool {
        left.words.0 == right.words.0 && left.words.1 == right.words.1 && left.words.2 == right.words.2
            && left.words.3 == right.words.3
    }

    /// Orders digests by their bytes.
    package static func < (left: Digest, right: Digest) -> Bool {
        let (left, right) = (left.words, right.words)
        if left.0 != right.0 { return left.0.bigEndian < right.0.bigEndian }
        if left.1 != right.1 { return left.1.bigEndian < right.1.bigEndian }
        if left.2 != right.2 { return left.2.bigEndian < right.2.bigEndian }
        return left.3.bigEndian < right.3.bigEndian
    }

    private static let hexDigits = Array("0123456789abcdef".utf8)

    private static func value(ofHexDigit digit: UInt8) -> UInt8? {
        switch digit {
        case UInt8(ascii: "0")...UInt8(ascii: "9"): digit - UInt8(ascii: "0")
        case UInt8(ascii: "a")...UInt8(ascii: "f"): digit - UInt8(ascii: "a") + 10
        default: nil
        }
    }

    /// Finalizes a copy of `hasher`.
    fileprivate init(finishing hasher: SHA256_CTX) {
        var hasher = hasher
        _ = withUnsafeMutableBytes(of: &words) { SHA256_Final($0.bindMemory(to: UInt8.self).baseAddress, &hasher) }
    }
}

extension Digest: CustomStringConvertible {
    package var description: String { "sha256:" + hex }
}

extension Digest: Codable {
    package init(from decoder: any Decoder) throws {
        let container = try decoder.singleValueContainer()
        let text = try container.decode(String.self)
        guard let digest = Digest(text) else {
            throw DecodingError.dataCorruptedError(
                in: container, debugDescription: "\"\(text)\" is not a digest: expected sha256: and 64 hex digits")
        }
        self = digest
    }

    package func encode(to encoder: any Encoder) throws {
        var container = encoder.singleValueContainer()
        try container.encode(description)
    }
}

/// Computes a `Digest` incrementally.
///
/// The state is libcrypto's plain struct, so copies are independent.
package struct DigestHasher: Sendable {
    private var hasher = SHA256_CTX()

    package init() { SHA256_Init(&hasher) }

    /// Adds content to the hash.
    package mutating func update(_ content: some Sequence<UInt8>) {
        let done: Void? = content.withContiguousStorageIfAvailable {
            update(UnsafeRawBufferPointer($0))
        }
        if done == nil { [UInt8](content).withUnsafeBytes { update($0) } }
    }

    /// Calls from other targets are not specialized, so arrays have their own method.
    package mutating func update(_ content: [UInt8]) { content.withUnsafeBytes { update($0) } }

    /// Adds content to the hash.
    ///
    /// The buffer is read only during the call.
    package mutating func update(_ content: UnsafeRawBufferPointer) {
        SHA256_Update(&hasher, content.baseAddress, content.count)
    }

    /// Returns the digest of the content so far.
    ///
    /// The hasher can still be updated.
    package func finish() -> Digest { Digest(finishing: hasher) }
}

internal import COpenSSL

/// A hash of content with some bytes behind it, which is what an OpenPGP signature is made over.
///
/// Content itself is named by `Digest` alone.
package struct SuffixedHash: Sendable, Hashable {
    package enum Algorithm: String, Sendable, Hashable { case sha256, sha384, sha512 }

    /// What is to be hashed how.
    package struct Request: Sendable, Hashable {
        package var algorithm: Algorithm
        package var suffix: [UInt8]

        package init(_ algorithm: Algorithm, suffix: [UInt8]) {
            self.algorithm = algorithm
            self.suffix = suffix
        }
    }

    /// `sha512:` and hex digits, or one of the others.
    package var text: String
    package var suffix: [UInt8]

    package init(text: String, suffix: [UInt8]) {
        self.text = text
        self.suffix = suffix
    }
}

/// Computes a `SuffixedHash` over content that arrives in pieces.
package struct SuffixedHasher: Sendable {
    private let request: SuffixedHash.Request
    private var short = DigestHasher()
    /// SHA-384 is SHA-512 with another beginning, cut off.
    private var long = SHA512_CTX()

    package init(_ request: SuffixedHash.Request) {
        self.request = request
        switch request.algorithm {
        case .sha256: break
        case .sha384: SHA384_Init(&long)
        case .sha512: SHA512_Init(&long)
        }
    }

    /// Takes the next piece, which is only read during the call.
    package mutating func update(_ content: UnsafeRawBufferPointer) {
        switch request.algorithm {
        case .sha256: short.update(content)
        case .sha384, .sha512: SHA512_Update(&long, content.baseAddress, content.count)
        }
    }

    /// The hash of everything so far and the suffix.
    package consuming func finish() -> SuffixedHash {
        let suffix = request.suffix
        suffix.withUnsafeBytes { update($0) }
        guard request.algorithm != .sha256 else {
            return SuffixedHash(text: short.finish().description, suffix: suffix)
        }
        // The context knows which of the two it computes.
        let count = request.algorithm == .sha384 ? 48 : 64
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            SHA512_Final(buffer.baseAddress, &long)
            filled = count
        }
        let digits = bytes.map { byte in (byte < 16 ? "0" : "") + String(byte, radix: 16) }.joined()
        return SuffixedHash(text: "\(request.algorithm.rawValue):\(digits)", suffix: suffix)
    }
}

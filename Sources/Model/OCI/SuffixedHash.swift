internal import COpenSSL
internal import GoFormats

/// A hash of content followed by a suffix, which is what an OpenPGP signature covers.
///
/// Content itself is always identified by `Digest`.
package struct SuffixedHash: Sendable, Hashable {
    package enum Algorithm: String, Sendable, Hashable { case sha256, sha384, sha512 }

    /// The algorithm and suffix of a hash.
    package struct Request: Sendable, Hashable {
        package var algorithm: Algorithm
        package var suffix: [UInt8]

        package init(_ algorithm: Algorithm, suffix: [UInt8]) {
            self.algorithm = algorithm
            self.suffix = suffix
        }
    }

    /// The hash as `ALGORITHM:HEX`.
    package var text: String
    package var suffix: [UInt8]

    package init(text: String, suffix: [UInt8]) {
        self.text = text
        self.suffix = suffix
    }
}

/// Computes a `SuffixedHash` incrementally.
package struct SuffixedHasher: Sendable {
    private let request: SuffixedHash.Request
    private var short = DigestHasher()
    /// Also used for SHA-384, which is truncated SHA-512 with another initial state.
    private var long = SHA512_CTX()

    package init(_ request: SuffixedHash.Request) {
        self.request = request
        switch request.algorithm {
        case .sha256: break
        case .sha384: SHA384_Init(&long)
        case .sha512: SHA512_Init(&long)
        }
    }

    /// Adds content to the hash.
    ///
    /// The buffer is read only during the call.
    package mutating func update(_ content: UnsafeRawBufferPointer) {
        switch request.algorithm {
        case .sha256: short.update(content)
        case .sha384, .sha512: SHA512_Update(&long, content.baseAddress, content.count)
        }
    }

    /// Returns the hash of the content and the suffix.
    package consuming func finish() -> SuffixedHash {
        let suffix = request.suffix
        suffix.withUnsafeBytes { update($0) }
        guard request.algorithm != .sha256 else {
            return SuffixedHash(text: short.finish().description, suffix: suffix)
        }
        // The context records which of the two algorithms it computes.
        let count = request.algorithm == .sha384 ? 48 : 64
        let bytes = [UInt8](unsafeUninitializedCapacity: count) { buffer, filled in
            SHA512_Final(buffer.baseAddress, &long)
            filled = count
        }
        let digits = bytes.map { String($0, width: 2, radix: 16) }.joined()
        return SuffixedHash(text: "\(request.algorithm.rawValue):\(digits)", suffix: suffix)
    }
}

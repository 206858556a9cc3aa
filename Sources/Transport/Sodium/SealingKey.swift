internal import CSodium

/// An XChaCha20-Poly1305 key (IETF construction) for authenticated encryption in place.
///
/// A nonce must never be used twice with one key.
package struct SealingKey: Sendable {
    package static let keyBytes = 32
    package static let nonceBytes = 24
    /// The size of the authentication tag.
    package static let tagBytes = 16

    private let secret: SecretBytes

    /// Wraps a 32-byte secret.
    package init(_ secret: SecretBytes) {
        precondition(secret.count == Self.keyBytes, "a sealing key has \(Self.keyBytes) bytes, not \(secret.count)")
        self.secret = secret
    }

    /// Encrypts `buffer[range]` in place with the nonce at `nonceAt` of the same buffer.
    ///
    /// The tag is written into the 16 bytes after the range, which must exist.
    package func seal(_ buffer: inout [UInt8], range: Range<Int>, nonceAt: Int, authenticating header: [UInt8]) {
        precondition(range.upperBound + Self.tagBytes <= buffer.count, "no room for the tag: \(range), \(buffer.count)")
        precondition(nonceAt + Self.nonceBytes <= range.lowerBound, "a nonce inside of what is sealed")
        buffer.withUnsafeMutableBufferPointer { bytes in
            guard let base = bytes.baseAddress else { return }
            let start = base + range.lowerBound
            secret.withBytes { key in
                _ = crypto_aead_xchacha20poly1305_ietf_encrypt_detached(
                    start, start + range.count, nil, start, UInt64(range.count), header, UInt64(header.count), nil,
                    base + nonceAt, key)
            }
        }
    }

    /// Decrypts `buffer[range]`, whose last 16 bytes are the tag, in place with the nonce at `nonceAt` of the same
    /// buffer.
    ///
    /// - Returns: the range of the plaintext in `buffer`; nil if authentication fails, which leaves the buffer
    ///   unchanged.
    package func open(
        _ buffer: inout [UInt8], range: Range<Int>, nonceAt: Int, authenticating header: [UInt8]
    ) -> Range<Int>? {
        guard nonceAt + Self.nonceBytes <= range.lowerBound, range.count >= Self.tagBytes,
            range.upperBound <= buffer.count
        else { return nil }
        let length = range.count - Self.tagBytes
        let status = buffer.withUnsafeMutableBufferPointer { bytes -> Int32 in
            guard let base = bytes.baseAddress else { return -1 }
            let start = base + range.lowerBound
            return secret.withBytes { key in
                crypto_aead_xchacha20poly1305_ietf_decrypt_detached(
                    start, nil, start, UInt64(length), start + length, header, UInt64(header.count), base + nonceAt,
                    key)
            }
        }
        return status == 0 ? range.lowerBound..<range.lowerBound + length : nil
    }
}

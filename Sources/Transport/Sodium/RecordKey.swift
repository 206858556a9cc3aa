internal import CSodium

/// The AEAD algorithm of a link's records; the raw values appear on the wire.
package enum RecordAlgorithm: UInt8, Sendable, CaseIterable, CustomStringConvertible {
    /// ChaCha20-Poly1305 (RFC 8439), available on every machine.
    case chacha20Poly1305 = 1
    /// AES-256-GCM (NIST SP 800-38D), available if the CPU has instructions for it.
    case aes256GCM = 2

    /// The algorithms that this machine supports, best first.
    package static let available: [RecordAlgorithm] = (hasAESInstructions ? [.aes256GCM] : []) + [.chacha20Poly1305]

    /// Whether the CPU has the instructions for AES and for the carry-less multiplication of GCM.
    private static var hasAESInstructions: Bool {
        #if arch(arm64)
        // libsodium 1.0.18 knows only those of x86, but libcrypto uses these.
        let needed = UInt(HWCAP_AES | HWCAP_PMULL)
        return getauxval(UInt(AT_HWCAP)) & needed == needed
        #else
        // libsodium detects CPU features only during its initialisation.
        return (try? SodiumLibrary.start()) != nil && crypto_aead_aes256gcm_is_available() == 1
        #endif
    }

    /// The display name.
    package var description: String {
        switch self {
        case .chacha20Poly1305: "ChaCha20-Poly1305"
        case .aes256GCM: "AES-256-GCM"
        }
    }
}

/// A key that encrypts records in place, with a counter as the nonce.
///
/// A counter must never be used twice with one key. AES-256-GCM comes from libcrypto, which is several times as fast as
/// libsodium.
package struct RecordKey: Sendable {
    package static let keyBytes = 32
    /// The size of the authentication tag after the ciphertext.
    package static let tagBytes = 16
    /// Both algorithms take 96 bits: four zero bytes and the counter.
    private static let nonceBytes = 12

    package let algorithm: RecordAlgorithm
    private let secret: SecretBytes
    /// Nil for ChaCha20, which libsodium implements.
    private let aesKey: AESKey?

    /// Wraps a 32-byte secret; `algorithm` is one of `RecordAlgorithm.available`.
    package init(_ secret: SecretBytes, algorithm: RecordAlgorithm) throws {
        precondition(secret.count == Self.keyBytes, "a record key has \(Self.keyBytes) bytes, not \(secret.count)")
        precondition(RecordAlgorithm.available.contains(algorithm), "\(algorithm) on a CPU that does not support it")
        self.algorithm = algorithm
        self.secret = secret
        switch algorithm {
        case .chacha20Poly1305: aesKey = nil
        case .aes256GCM:
            aesKey = secret.withBytes { AESKey($0) }
        }
    }

    /// Derives the next key; this key cannot be recovered from it.
    package func next(label: [UInt8]) throws -> RecordKey {
        try RecordKey(try KeyedHash.derive(from: secret, label: label), algorithm: algorithm)
    }

    /// Encrypts `count` bytes at `text` in place and writes the tag into the 16 bytes after them, which must exist.
    ///
    /// `header` is authenticated but not encrypted.
    package func seal(
        _ text: UnsafeMutablePointer<UInt8>, count: Int, counter: UInt64, header: UnsafePointer<UInt8>,
        headerCount: Int
    ) {
        withNonce(counter) { nonce in
            guard let aesKey else {
                _ = secret.withBytes { key in
                    crypto_aead_chacha20poly1305_ietf_encrypt_detached(
                        text, text + count, nil, text, UInt64(count), header, UInt64(headerCount), nil, nonce, key)
                }
                return
            }
            aesKey.seal(text, count: count, nonce: nonce, header: header, headerCount: headerCount)
        }
    }

    /// Decrypts `count` bytes at `text`, followed by their tag, in place; returns false if authentication fails.
    package func open(
        _ text: UnsafeMutablePointer<UInt8>, count: Int, counter: UInt64, header: UnsafePointer<UInt8>,
        headerCount: Int
    ) -> Bool {
        withNonce(counter) { nonce in
            guard let aesKey else {
                return secret.withBytes { key in
                    crypto_aead_chacha20poly1305_ietf_decrypt_detached(
                        text, nil, text, UInt64(count), text + count, header, UInt64(headerCount), nonce, key)
                } == 0
            }
            return aesKey.open(text, count: count, nonce: nonce, header: header, headerCount: headerCount)
        }
    }

    private func withNonce<Result>(_ counter: UInt64, _ body: (UnsafePointer<UInt8>) -> Result) -> Result {
        withUnsafeTemporaryAllocation(of: UInt8.self, capacity: Self.nonceBytes) { nonce in
            for index in nonce.indices {
                let shift = (Self.nonceBytes - 1 - index) * 8
                nonce[index] = shift < UInt64.bitWidth ? UInt8(truncatingIfNeeded: counter >> UInt64(shift)) : 0
            }
            // Never nil: it has a capacity.
            guard let start = nonce.baseAddress else { preconditionFailure("no nonce") }
            return body(start)
        }
    }
}

internal import COpenSSL
internal import Synchronization

/// An AES-256-GCM key whose key schedule libcrypto computes once, not for each record.
// @unchecked: the contexts are used under `lock` only.
final class AESKey: @unchecked Sendable {
    private let sealing: OpaquePointer
    private let opening: OpaquePointer
    private let lock = Mutex(())

    /// Takes 32 bytes at `key`.
    init(_ key: UnsafePointer<UInt8>) {
        guard let sealing = EVP_CIPHER_CTX_new(), let opening = EVP_CIPHER_CTX_new(),
            EVP_EncryptInit_ex(sealing, EVP_aes_256_gcm(), nil, key, nil) == 1,
            EVP_DecryptInit_ex(opening, EVP_aes_256_gcm(), nil, key, nil) == 1
        else { preconditionFailure("libcrypto has no AES-256-GCM") }
        self.sealing = sealing
        self.opening = opening
    }

    deinit {
        // Both wipe the key.
        EVP_CIPHER_CTX_free(sealing)
        EVP_CIPHER_CTX_free(opening)
    }

    /// Encrypts `count` bytes at `text` in place and appends the tag; the nonce has 12 bytes.
    func seal(
        _ text: UnsafeMutablePointer<UInt8>, count: Int, nonce: UnsafePointer<UInt8>, header: UnsafePointer<UInt8>,
        headerCount: Int
    ) {
        lock.withLock { _ in
            var done: CInt = 0
            let isSealed =
                EVP_EncryptInit_ex(sealing, nil, nil, nil, nonce) == 1
                && EVP_EncryptUpdate(sealing, nil, &done, header, CInt(headerCount)) == 1
                && EVP_EncryptUpdate(sealing, text, &done, text, CInt(count)) == 1
                && EVP_EncryptFinal_ex(sealing, text + count, &done) == 1
                && EVP_CIPHER_CTX_ctrl(sealing, EVP_CTRL_AEAD_GET_TAG, CInt(RecordKey.tagBytes), text + count) == 1
            precondition(isSealed, "AES-256-GCM refused \(count) bytes")
        }
    }

    /// Decrypts `count` bytes at `text`, followed by their tag, in place; returns false if authentication fails.
    func open(
        _ text: UnsafeMutablePointer<UInt8>, count: Int, nonce: UnsafePointer<UInt8>, header: UnsafePointer<UInt8>,
        headerCount: Int
    ) -> Bool {
        lock.withLock { _ in
            var done: CInt = 0
            return EVP_DecryptInit_ex(opening, nil, nil, nil, nonce) == 1
                && EVP_CIPHER_CTX_ctrl(opening, EVP_CTRL_AEAD_SET_TAG, CInt(RecordKey.tagBytes), text + count) == 1
                && EVP_DecryptUpdate(opening, nil, &done, header, CInt(headerCount)) == 1
                && EVP_DecryptUpdate(opening, text, &done, text, CInt(count)) == 1
                && EVP_DecryptFinal_ex(opening, text + count, &done) == 1
        }
    }
}

internal import CSodium

/// What this machine's CPU offers to ciphers.
package enum CPUFeatures {
    /// Whether it has the instructions for AES and for the carry-less multiplication of GCM.
    package static var hasAES: Bool {
        #if arch(arm64)
        // libsodium 1.0.18 knows only those of x86, but libcrypto uses these.
        let needed = UInt(HWCAP_AES | HWCAP_PMULL)
        return getauxval(UInt(AT_HWCAP)) & needed == needed
        #else
        // libsodium detects CPU features only during its initialisation.
        return (try? SodiumLibrary.start()) != nil && crypto_aead_aes256gcm_is_available() == 1
        #endif
    }
}

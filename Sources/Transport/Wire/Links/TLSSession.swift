internal import COpenSSL
internal import ClusterKeys
internal import Sodium
internal import Synchronization

/// One end of a TLS 1.3 connection with a cluster key as external pre-shared key, and X25519 (RFC 8446 §2.2).
///
/// It performs no I/O: OpenSSL reads and writes the buffers of the current call. There are no certificates, tickets or
/// early data. Every holder of the key can make such a connection, so `Handshake` adds the proof of identity.
// @unchecked: `ssl`, `buffers` and the counts are used under `lock` only, and `key` is set before the link is shared.
final class TLSSession: @unchecked Sendable {
    /// The maximum plaintext of a record (RFC 8446 §5.1).
    static let recordBytesMax: Int = 16 << 10

    /// What a call has done.
    struct Progress {
        /// The bytes that it has written to its output.
        var written: Int = 0
        var records: Int = 0
        var didRekey: Bool = false
    }

    private let lock: Mutex<Void> = Mutex(())
    private let ssl: OpaquePointer
    private let buffers: TLSBuffers = TLSBuffers()
    /// The one key of a dialer, or all that a listener accepts.
    private let candidates: [PreSharedKey]
    private var bytesUnderKey: Int = 0
    private var recordsUnderKey: Int = 0
    private let rekeyBytes: Int
    /// The key of the handshake, once a listener has found it.
    private(set) var key: KeyFingerprint?

    init(isDialer: Bool, configuration: PeerLinkConfiguration) throws {
        let keys = isDialer ? [configuration.dialKey ?? configuration.keys.primary] : configuration.keys.keys
        candidates = keys.map { PreSharedKey($0, clusterName: configuration.clusterName) }
        rekeyBytes = configuration.rekeyBytes
        let context = configuration.prefersAES ? Context.preferringAES : Context.preferringChaCha
        guard let pointer = context.pointer, let fresh = SSL_new(pointer) else { throw Self.failure() }
        ssl = fresh
        guard let bio = buffers.makeBIO() else { throw Self.failure() }
        SSL_set_bio(ssl, bio, bio)
        SSL_set_ex_data(ssl, 0, Unmanaged.passUnretained(self).toOpaque())
        if isDialer {
            // No CA is trusted, so a listener cannot present a certificate in place of the key.
            SSL_set_verify(ssl, SSL_VERIFY_PEER, nil)
            SSL_set_connect_state(ssl)
        } else {
            SSL_set_accept_state(ssl)
        }
    }

    deinit { SSL_free(ssl) }

    // MARK: Handshake

    /// Continues the handshake with the front of `input`, and returns whether it is complete.
    ///
    /// - Throws: `Handshake.Failure.wrongKey`, also for a handshake that did not use a cluster key.
    func advance(_ input: inout UnsafeRawBufferPointer) throws(Handshake.Failure) -> Bool {
        let status: Int32 = call(reading: &input) { outcome(of: SSL_do_handshake(ssl)) }
        if status == SSL_ERROR_WANT_READ { return false }
        // OpenSSL reports an accepted pre-shared key as a resumed session.
        guard status == SSL_ERROR_NONE, SSL_session_reused(ssl) == 1, key != nil else { throw .wrongKey }
        return true
    }

    /// Returns the handshake messages, alerts and results of `write` that are due.
    func takeOutput() -> [UInt8] {
        lock.withLock { _ in exchange(&buffers.pending, with: []) }
    }

    /// Encrypts a short message for `takeOutput`.
    func write(_ message: [UInt8]) throws {
        var nothing = UnsafeRawBufferPointer(start: nil, count: 0)
        let status: Int32 = call(reading: &nothing) { outcome(of: SSL_write(ssl, message, Int32(message.count))) }
        guard status == SSL_ERROR_NONE else { throw Self.failure() }
    }

    /// A value that only the two ends of this connection know (RFC 8446 §7.5).
    func exportedValue() throws -> [UInt8] {
        let label = "EXPORTER-peerbuild-identity"
        var value = [UInt8](repeating: 0, count: 32)
        guard SSL_export_keying_material(ssl, &value, value.count, label, label.utf8.count, nil, 0, 0) == 1 else {
            throw Self.failure()
        }
        return value
    }

    /// The name of the negotiated cipher suite.
    var cipher: String { SSL_CIPHER_get_name(SSL_get_current_cipher(ssl)).map { String(cString: $0) } ?? "" }

    // MARK: Records

    /// Encrypts `text` into `output`, which must have room for the records.
    func seal(_ text: UnsafeRawBufferPointer, into output: UnsafeMutableRawBufferPointer) throws -> Progress {
        var progress = Progress(records: (text.count + Self.recordBytesMax - 1) / Self.recordBytesMax)
        var nothing = UnsafeRawBufferPointer(start: nil, count: 0)
        let status: Int32 = call(reading: &nothing) {
            buffers.output = output
            defer { buffers.output = nil }
            // OpenSSL 3.0 never updates a key by itself.
            if bytesUnderKey >= rekeyBytes || recordsUnderKey >= WireLimits.rekeyRecords {
                guard SSL_key_update(ssl, SSL_KEY_UPDATE_NOT_REQUESTED) == 1 else { return SSL_ERROR_SSL }
                progress.didRekey = true
                bytesUnderKey = 0
                recordsUnderKey = 0
            }
            bytesUnderKey += text.count
            recordsUnderKey += progress.records
            let result = SSL_write(ssl, text.baseAddress, Int32(text.count))
            progress.written = output.count - (buffers.output?.count ?? 0)
            return outcome(of: result)
        }
        guard status == SSL_ERROR_NONE else { throw Self.failure() }
        return progress
    }

    /// Decrypts records from the front of `input` until it is empty or `output` is full.
    ///
    /// OpenSSL keeps an incomplete record for the next call.
    func open(
        _ input: inout UnsafeRawBufferPointer, into output: UnsafeMutableRawBufferPointer
    ) throws(LinkProtocolError) -> Progress {
        var progress = Progress()
        let status: Int32 = call(reading: &input) {
            while let start = output.baseAddress, progress.written < output.count {
                let result = SSL_read(ssl, start + progress.written, Int32(output.count - progress.written))
                guard result > 0 else { return outcome(of: result) }
                progress.written += Int(result)
                progress.records += 1
            }
            return SSL_ERROR_NONE
        }
        guard status == SSL_ERROR_NONE || status == SSL_ERROR_WANT_READ else { throw .damaged }
        return progress
    }

    // MARK: Calls of OpenSSL

    private func call(reading input: inout UnsafeRawBufferPointer, _ body: () -> Int32) -> Int32 {
        lock.withLock { _ in
            // `SSL_get_error` would take an entry of this thread's queue for a failure of this call.
            ERR_clear_error()
            buffers.input = input
            let status = body()
            input = buffers.input
            buffers.input = UnsafeRawBufferPointer(start: nil, count: 0)
            return status
        }
    }

    private func outcome(of result: Int32) -> Int32 { result > 0 ? SSL_ERROR_NONE : SSL_get_error(ssl, result) }

    private static func failure() -> OpenSSLFailure {
        let reason = ERR_reason_error_string(ERR_get_error()).map { String(cString: $0) }
        return OpenSSLFailure(description: "OpenSSL cannot run TLS 1.3 for a peer link: \(reason ?? "no reason given")")
    }

    private struct OpenSSLFailure: Error, CustomStringConvertible {
        let description: String
    }

    private static func session(of ssl: OpaquePointer?) -> TLSSession {
        Unmanaged<TLSSession>.fromOpaque(SSL_get_ex_data(ssl, 0)).takeUnretainedValue()
    }

    /// Selects a key, and returns it in the form that OpenSSL takes.
    private func use(_ candidate: PreSharedKey) -> OpaquePointer? {
        key = candidate.key.fingerprint
        return candidate.makeSession(for: ssl)
    }

    /// The settings that all links share; the nil pointer of a failed setup makes each link fail.
    // @unchecked: not changed after `init`.
    private final class Context: @unchecked Sendable {
        // A pre-shared key belongs to one hash function, so both suites have SHA-256.
        static let preferringAES: Context = Context("TLS_AES_128_GCM_SHA256:TLS_CHACHA20_POLY1305_SHA256")
        static let preferringChaCha: Context = Context("TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_GCM_SHA256")

        let pointer: OpaquePointer?

        private init(_ suites: String) {
            let context = SSL_CTX_new(TLS_method())
            pointer = context.flatMap { Self.configure($0, suites: suites) ? $0 : nil }
        }

        /// Sets all that matters, because the machine's `openssl.cnf` can change the defaults.
        private static func configure(_ context: OpaquePointer, suites: String) -> Bool {
            SSL_CTX_clear_options(context, SSLOptionAllowNoKeyExchange | SSLOptionMiddleboxCompatibility)
            // AES is used only if both ends prefer it.
            SSL_CTX_set_options(context, SSLOptionServerPreference | SSLOptionPrioritizeChaCha)
            SSL_CTX_ctrl(context, SSL_CTRL_MODE, Int(SSL_MODE_RELEASE_BUFFERS), nil)
            SSL_CTX_ctrl(context, SSL_CTRL_SET_SESS_CACHE_MODE, Int(SSL_SESS_CACHE_OFF), nil)
            SSL_CTX_set_psk_use_session_callback(context) { ssl, _, name, nameBytes, result in
                let session = TLSSession.session(of: ssl)
                name?.pointee = UnsafePointer(session.candidates[0].name.baseAddress)
                nameBytes?.pointee = session.candidates[0].name.count
                result?.pointee = session.use(session.candidates[0])
                return 1
            }
            SSL_CTX_set_psk_find_session_callback(context) { ssl, name, nameBytes, result in
                let session = TLSSession.session(of: ssl)
                let offered = UnsafeBufferPointer(start: name, count: nameBytes)
                result?.pointee = session.candidates.first { $0.name.elementsEqual(offered) }.flatMap(session.use)
                return 1
            }
            var group: Int32 = NID_X25519
            return SSL_CTX_ctrl(context, SSL_CTRL_SET_MIN_PROTO_VERSION, Int(TLS1_3_VERSION), nil) == 1
                && SSL_CTX_ctrl(context, SSL_CTRL_SET_MAX_PROTO_VERSION, Int(TLS1_3_VERSION), nil) == 1
                && SSL_CTX_ctrl(context, SSL_CTRL_SET_GROUPS, 1, &group) == 1
                && SSL_CTX_set_ciphersuites(context, suites) == 1
                && SSL_CTX_set_num_tickets(context, 0) == 1
        }
    }
}

/// The pre-shared key that a cluster key gives in a cluster of one name, with its public name.
final class PreSharedKey {
    let key: ClusterKey
    /// The PSK identity, which is the key's fingerprint; OpenSSL reads it after its callback has returned.
    let name: UnsafeMutableBufferPointer<UInt8>
    private let clusterName: String

    init(_ key: ClusterKey, clusterName: String) {
        self.key = key
        self.clusterName = clusterName
        let fingerprint = Array("\(key.fingerprint)".utf8)
        name = .allocate(capacity: fingerprint.count)
        _ = name.initialize(from: fingerprint)
    }

    deinit { name.deallocate() }

    func secret() throws -> SecretBytes { try key.derive("peerbuild tls key \(clusterName)") }

    /// Returns an `SSL_SESSION` that the caller owns.
    fileprivate func makeSession(for ssl: OpaquePointer) -> OpaquePointer? {
        guard let secret = try? secret(), let session = SSL_SESSION_new() else { return nil }
        // TLS_AES_128_GCM_SHA256; only its hash function counts here.
        let suite: [UInt8] = [0x13, 0x01]
        guard secret.withBytes({ SSL_SESSION_set1_master_key(session, $0, secret.count) }) == 1,
            SSL_SESSION_set_cipher(session, SSL_CIPHER_find(ssl, suite)) == 1,
            SSL_SESSION_set_protocol_version(session, TLS1_3_VERSION) == 1
        else {
            SSL_SESSION_free(session)
            return nil
        }
        return session
    }
}

internal import Authorization
internal import COpenSSL

/// TLS over another channel.
///
/// OpenSSL works on memory buffers, and this class moves the bytes.
///
/// Output that OpenSSL produces while reading is sent with the next write, which TLS allows.
// @unchecked: `ssl` and its buffers are touched under `lock` only.
final class TLSChannel<Lower: ByteChannel>: ByteChannel, @unchecked Sendable {
    private static var readBytes: Int { 64 << 10 }

    private let lower: Lower
    private let context: TLSContext
    private let lock = ConnectionLock()
    private let ssl: OpaquePointer
    private let incoming: OpaquePointer?
    private let outgoing: OpaquePointer?

    /// Sends nothing yet.
    ///
    /// `name` is the DNS name or address expected in the server's certificate; nil on a server.
    init(_ lower: Lower, _ context: TLSContext, name: String?) {
        guard let ssl = SSL_new(context.pointer) else { preconditionFailure("SSL_new: \(OpenSSLError.text)") }
        self.lower = lower
        self.context = context
        self.ssl = ssl
        incoming = BIO_new(BIO_s_mem())
        outgoing = BIO_new(BIO_s_mem())
        SSL_set_bio(ssl, incoming, outgoing)
        if context.isServer { SSL_set_accept_state(ssl) } else { SSL_set_connect_state(ssl) }
        guard let name else { return }
        if X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), name) != 1 {
            SSL_set1_host(ssl, name)
            name.withCString { text in
                _ = SSL_ctrl(
                    ssl, SSL_CTRL_SET_TLSEXT_HOSTNAME, Int(TLSEXT_NAMETYPE_host_name),
                    UnsafeMutableRawPointer(mutating: text))
            }
        }
    }

    deinit { SSL_free(ssl) }

    /// Negotiates keys and verifies certificates.
    func performHandshake() async throws {
        while true {
            let (status, output) = locked { (outcome(of: SSL_do_handshake(ssl)), takeOutput()) }
            // On failure, the output is an alert that tells the peer why.
            if !output.isEmpty { try await lower.write(output) }
            if case .done = status { break }
            if case .failed(let error) = status { throw error }
            guard case .needsBytes = status, try await feed() else {
                throw TLSError(reason: "the peer ended the connection during the TLS handshake")
            }
        }
        // The remote driver of buildx offers no ALPN protocol. A client that offers only others has failed above.
        guard context.isServer || locked({ speaksHTTP2 }) else {
            throw TLSError(reason: "the peer does not speak HTTP/2 (ALPN h2)")
        }
    }

    /// Whether the other side has sent anything.
    var hasReceived: Bool { locked { BIO_number_written(incoming) > 0 } }

    /// The common name in the other side's certificate, after the handshake.
    var peerCommonName: String? {
        locked {
            guard let certificate = SSL_get0_peer_certificate(ssl) else { return nil }
            var name = [CChar](repeating: 0, count: 256)
            let count = X509_NAME_get_text_by_NID(X509_get_subject_name(certificate), NID_commonName, &name, 256)
            guard count > 0 else { return nil }
            return String(decoding: name.prefix(Int(count)).map(UInt8.init(bitPattern:)), as: UTF8.self)
        }
    }

    /// The other side's certificate after the handshake, if it was verified.
    var peerCertificate: ClientCertificate? {
        locked {
            guard SSL_get_verify_result(ssl) == Int(X509_V_OK) else { return nil }
            return Certificate(owning: SSL_get1_peer_certificate(ssl)).map { context.describe(verified: $0) }
        }
    }

    private var speaksHTTP2: Bool {
        var name: UnsafePointer<UInt8>?
        var count: UInt32 = 0
        SSL_get0_alpn_selected(ssl, &name, &count)
        return UnsafeBufferPointer(start: name, count: Int(count)).elementsEqual(TLSContext.http2.dropFirst())
    }

    func read() async throws -> [UInt8]? {
        while true {
            let (bytes, status) = locked { () -> ([UInt8], Status) in
                var status = Status.done
                let bytes = [UInt8](unsafeUninitializedCapacity: Self.readBytes) { buffer, filled in
                    // Read all available records, one at a time.
                    while filled < buffer.count, let start = buffer.baseAddress {
                        let count = SSL_read(ssl, start + filled, Int32(buffer.count - filled))
                        status = outcome(of: count)
                        guard count > 0 else { return }
                        filled += Int(count)
                    }
                }
                return (bytes, status)
            }
            guard bytes.isEmpty else { return bytes }
            switch status {
            case .done, .needsBytes: if try await !feed() { return nil }
            case .end: return nil
            case .failed(let error): throw error
            }
        }
    }

    func write(_ bytes: [UInt8]) async throws {
        let (status, output) = locked { () -> (Status, [UInt8]) in
            // A memory BIO accepts all bytes at once.
            let count = bytes.withUnsafeBytes { SSL_write(ssl, $0.baseAddress, Int32($0.count)) }
            return (outcome(of: count), takeOutput())
        }
        if case .failed(let error) = status { throw error }
        try await lower.write(output)
    }

    func close() { lower.close() }

    private enum Status {
        case done
        case needsBytes
        case end
        case failed(TLSError)
    }

    private func outcome(of result: Int32) -> Status {
        guard result <= 0 else { return .done }
        switch SSL_get_error(ssl, result) {
        case SSL_ERROR_WANT_READ: return .needsBytes
        case SSL_ERROR_ZERO_RETURN: return .end
        default:
            let verification = SSL_get_verify_result(ssl)
            let reason = OpenSSLError.text
            guard verification != Int(X509_V_OK), let text = X509_verify_cert_error_string(verification) else {
                return .failed(TLSError(reason: reason))
            }
            return .failed(TLSError(reason: "\(reason): \(String(cString: text))"))
        }
    }

    private func takeOutput() -> [UInt8] {
        let pending = BIO_ctrl_pending(outgoing)
        guard pending > 0 else { return [] }
        return [UInt8](unsafeUninitializedCapacity: pending) { buffer, filled in
            filled = max(0, Int(BIO_read(outgoing, buffer.baseAddress, Int32(pending))))
        }
    }

    /// Feeds more input to OpenSSL; returns false at the end of the stream.
    private func feed() async throws -> Bool {
        guard let bytes = try await lower.read() else { return false }
        locked { _ = bytes.withUnsafeBytes { BIO_write(incoming, $0.baseAddress, Int32($0.count)) } }
        return true
    }

    private func locked<Value>(_ body: () -> Value) -> Value {
        lock.lock()
        defer { lock.unlock() }
        // The error queue is per thread, and may hold errors of other connections.
        ERR_clear_error()
        return body()
    }
}

/// A TLS failure, with OpenSSL's message.
package struct TLSError: Error, Hashable, Sendable, CustomStringConvertible {
    package let reason: String
    package var description: String { "TLS: \(reason)" }
}

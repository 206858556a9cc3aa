internal import COpenSSL
internal import Glibc
internal import HTTP

/// The certificates and settings of a TLS client or server.
///
/// Requires TLS 1.2 or later, and HTTP/2.
// @unchecked: OpenSSL shares a context between threads; nothing changes it after `init`.
package final class TLSContext: @unchecked Sendable {
    /// PEM files.
    package struct Files: Sendable, Hashable {
        /// The CA that must have signed the peer's certificate; nil for the system's CAs.
        package var authority: String?
        /// This side's certificate chain and key.
        package var certificate: String?
        package var key: String?

        package init(authority: String? = nil, certificate: String? = nil, key: String? = nil) {
            self.authority = authority
            self.certificate = certificate
            self.key = key
        }
    }

    /// Identifies a file that cannot be used.
    package struct FileError: Error, Hashable, Sendable {
        /// The role of a file, with the flag that names it as the raw value.
        package enum Part: String, Sendable {
            case authority = "--tlscacert"
            case certificate = "--tlscert"
            case key = "--tlskey"
        }

        package let part: Part
        package let path: String
        package let reason: String
    }

    let pointer: OpaquePointer
    let isServer: Bool

    /// Creates a server context.
    ///
    /// If a CA is given, clients must present a certificate that it signed.
    package static func server(_ files: Files) throws(FileError) -> TLSContext {
        try TLSContext(files, isServer: true)
    }

    /// Creates a client context, which verifies the host name in the server's certificate.
    package static func client(_ files: Files) throws(FileError) -> TLSContext {
        try TLSContext(files, isServer: false)
    }

    private init(_ files: Files, isServer: Bool) throws(FileError) {
        guard let context = SSL_CTX_new(isServer ? TLS_server_method() : TLS_client_method()) else {
            preconditionFailure("SSL_CTX_new: \(OpenSSLError.text)")  // Out of memory.
        }
        pointer = context
        self.isServer = isServer
        SSL_CTX_ctrl(context, SSL_CTRL_SET_MIN_PROTO_VERSION, Int(TLS1_2_VERSION), nil)
        if !isServer || files.authority != nil {
            SSL_CTX_set_verify(context, SSL_VERIFY_PEER | (isServer ? SSL_VERIFY_FAIL_IF_NO_PEER_CERT : 0), nil)
        }
        if isServer {
            // Disable session resumption, so that every connection authenticates its client.
            SSL_CTX_ctrl(context, SSL_CTRL_SET_SESS_CACHE_MODE, Int(SSL_SESS_CACHE_OFF), nil)
            SSL_CTX_set_num_tickets(context, 0)
            SSL_CTX_set_alpn_select_cb(context, Self.chooseHTTP2, nil)
        } else {
            SSL_CTX_set_alpn_protos(context, Self.http2, UInt32(Self.http2.count))
        }
        try load(files)
    }

    deinit { SSL_CTX_free(pointer) }

    /// The Unix time at which this side's certificate expires; nil without one.
    package var expiry: Int? {
        guard let certificate = SSL_CTX_get0_certificate(pointer) else { return nil }
        return Certificate.expiry(of: certificate)
    }

    /// `h2` in ALPN's wire format.
    static let http2: [UInt8] = [2, UInt8(ascii: "h"), UInt8(ascii: "2")]

    private static let chooseHTTP2:
        @convention(c) (
            OpaquePointer?, UnsafeMutablePointer<UnsafePointer<UInt8>?>?, UnsafeMutablePointer<UInt8>?,
            UnsafePointer<UInt8>?, UInt32, UnsafeMutableRawPointer?
        ) -> Int32 = { _, chosen, length, offered, count, _ in
            var rest = UnsafeBufferPointer(start: offered, count: Int(count))[...]
            while let size = rest.popFirst(), rest.count >= Int(size) {
                let name = rest.prefix(Int(size))
                if name.elementsEqual(TLSContext.http2.dropFirst()), let offered {
                    chosen?.pointee = offered + name.startIndex
                    length?.pointee = size
                    return SSL_TLSEXT_ERR_OK
                }
                rest = rest.dropFirst(Int(size))
            }
            return SSL_TLSEXT_ERR_ALERT_FATAL
        }

    private func load(_ files: Files) throws(FileError) {
        if let path = files.authority {
            try load(.authority, path) { input in
                var count: Int = 0
                while let certificate = Certificate(owning: PEM_read_bio_X509_AUX(input, nil, nil, nil)) {
                    X509_STORE_add_cert(SSL_CTX_get_cert_store(pointer), certificate.pointer)
                    if isServer { SSL_CTX_add_client_CA(pointer, certificate.pointer) }
                    count += 1
                }
                return count > 0 && OpenSSLError.isEndOfInput
            }
        } else if !isServer {
            trust(HTTPEnvironment.process.authorities.pem)
        }
        if let path = files.certificate {
            try load(.certificate, path) { input in
                guard let leaf = Certificate(owning: PEM_read_bio_X509_AUX(input, nil, nil, nil)),
                    SSL_CTX_use_certificate(pointer, leaf.pointer) == 1
                else { return false }
                while let issuer = Certificate(owning: PEM_read_bio_X509(input, nil, nil, nil)) {
                    // The argument 1 makes the context take a reference of its own.
                    SSL_CTX_ctrl(pointer, SSL_CTRL_CHAIN_CERT, 1, UnsafeMutableRawPointer(issuer.pointer))
                }
                return OpenSSLError.isEndOfInput
            }
        }
        if let path = files.key {
            try load(.key, path) { input in
                // This also fails if the key does not match the certificate, unless it is of another algorithm.
                guard let key = PEM_read_bio_PrivateKey(input, nil, nil, nil) else { return false }
                defer { EVP_PKEY_free(key) }
                return SSL_CTX_use_PrivateKey(pointer, key) == 1
                    && (files.certificate == nil || SSL_CTX_check_private_key(pointer) == 1)
            }
        }
    }

    private func trust(_ pem: [UInt8]) {
        pem.withUnsafeBytes { bytes in
            guard let input = BIO_new_mem_buf(bytes.baseAddress, Int32(clamping: bytes.count)) else { return }
            defer { BIO_free(input) }
            while let certificate = PEM_read_bio_X509(input, nil, nil, nil) {
                X509_STORE_add_cert(SSL_CTX_get_cert_store(pointer), certificate)
                X509_free(certificate)
            }
        }
        // The end of the input counts as an error.
        ERR_clear_error()
    }

    private func load(_ part: FileError.Part, _ path: String, with parse: (OpaquePointer?) -> Bool) throws(FileError) {
        guard access(path, R_OK) == 0 else {
            throw FileError(part: part, path: path, reason: String(cString: strerror(errno)).lowercased())
        }
        let text: String
        do { text = try PEMFile.read(path) } catch { throw FileError(part: part, path: path, reason: error.reason) }
        ERR_clear_error()
        let isLoaded: Bool = text.withCString { start in
            let input: OpaquePointer? = BIO_new_mem_buf(start, -1)
            defer { BIO_free(input) }
            return parse(input)
        }
        let reason: String = OpenSSLError.text
        guard isLoaded else { throw FileError(part: part, path: path, reason: reason) }
    }
}

/// Reads OpenSSL's last error on this thread.
enum OpenSSLError {
    /// Whether the last PEM read has found no further object; the low bits of an error are its reason.
    static var isEndOfInput: Bool { ERR_peek_last_error() & 0x3_FFFF == PEM_R_NO_START_LINE }

    static var text: String {
        let code = isEndOfInput ? 0 : ERR_peek_last_error()
        ERR_clear_error()
        guard code != 0, let reason = ERR_reason_error_string(code) else { return "no PEM data for this purpose" }
        return String(cString: reason)
    }
}

/// The period in which a certificate is valid, in seconds from now; negative values are in the past.
package struct CertificateValidity: Sendable, Hashable {
    /// Seconds until it becomes valid.
    package let start: Int
    /// Seconds until it expires.
    package let end: Int

    /// Reads the certificates of a PEM file, in order; none if it cannot be read.
    package static func all(in path: String) -> [CertificateValidity] {
        Certificate.all(in: path).map { certificate in
            CertificateValidity(
                start: seconds(until: X509_get0_notBefore(certificate.pointer)),
                end: seconds(until: X509_get0_notAfter(certificate.pointer)))
        }
    }

    private static func seconds(until time: UnsafePointer<ASN1_TIME>?) -> Int {
        var days: Int32 = 0
        var seconds: Int32 = 0
        ASN1_TIME_diff(&days, &seconds, nil, time)
        return Int(days) * 86_400 + Int(seconds)
    }
}

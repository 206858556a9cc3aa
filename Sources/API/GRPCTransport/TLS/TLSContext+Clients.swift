package import Authorization
internal import COpenSSL

extension TLSContext {
    /// Describes a DER certificate that another TLS library has verified; nil if it cannot be parsed.
    package func describe(verified der: [UInt8]) -> ClientCertificate? {
        defer { ERR_clear_error() }
        let parsed = der.withUnsafeBufferPointer { buffer in
            var start = buffer.baseAddress
            return d2i_X509(nil, &start, buffer.count)
        }
        return Certificate(owning: parsed).map { describe(verified: $0) }
    }

    func describe(verified certificate: Certificate) -> ClientCertificate {
        defer { ERR_clear_error() }
        return ClientCertificate(
            fields: certificate.fields, expiry: certificate.expiry, isFromClusterCA: isFromClusterCA(certificate),
            hasServerKey: X509_check_private_key(certificate.pointer, SSL_CTX_get0_privatekey(pointer)) == 1)
    }

    /// Checks the root of the certificate's chain.
    ///
    /// The chain is built from the trusted CAs alone: an intermediate that the client sent could have any mark.
    private func isFromClusterCA(_ certificate: Certificate) -> Bool {
        guard let check = X509_STORE_CTX_new() else { return false }
        defer { X509_STORE_CTX_free(check) }
        guard X509_STORE_CTX_init(check, SSL_CTX_get_cert_store(pointer), certificate.pointer, nil) == 1,
            X509_verify_cert(check) == 1, let chain = X509_STORE_CTX_get0_chain(check),
            let root = OpaquePointer(OPENSSL_sk_value(chain, OPENSSL_sk_num(chain) - 1)), X509_up_ref(root) == 1
        else { return false }
        return Certificate(owning: root)?.isClusterCA ?? false
    }
}

package import Authorization
internal import COpenSSL
package import ClusterModel
internal import Glibc
internal import GoFormats
internal import IPAddresses

/// The CA of `peerbuild cert`, which issues certificates with new P-256 keys.
package struct CertificateAuthority {
    /// A certificate and its private key, as PEM texts.
    package struct Issued: Sendable {
        package let certificate: String
        package let key: String
    }

    /// Owns an `EVP_PKEY`.
    private final class Key {
        let pointer: OpaquePointer

        init?(owning pointer: OpaquePointer?) {
            guard let pointer else { return nil }
            self.pointer = pointer
        }

        deinit { EVP_PKEY_free(pointer) }
    }

    private static let publicKeyBytesMax = 2_048
    private static let lifetimeSeconds = 3_650 * 86_400

    private let certificate: Certificate
    private let key: Key

    /// Creates a CA that is valid for ten years.
    package init() throws(TLSError) {
        // Each CA has its own subject, so that a bundle of an old and a new one is unambiguous.
        key = try Self.makeKey()
        certificate = try Self.make(
            for: key,
            name: "PeerBuild CA " + String(UInt64.random(in: .min ... .max), radix: 16), seconds: Self.lifetimeSeconds,
            issuer: nil,
            extensions: [
                (NID_basic_constraints, "critical,CA:TRUE,pathlen:0"), (NID_key_usage, "critical,keyCertSign,cRLSign"),
                (NID_subject_alt_name, "URI:" + ClientCertificate.authorityURI),
            ])
    }

    /// Whether a PEM file has a certificate that `init()` did not make.
    package static func hasExternal(in bundlePath: String) -> Bool {
        Certificate.all(in: bundlePath).contains { !$0.isClusterCA }
    }

    /// Reads a CA's key, and finds its certificate among those of a PEM file.
    package init(keyPath: String, bundlePath: String) throws(TLSError) {
        let keyFile = BIO_new_file(keyPath, "r")
        defer {
            BIO_free(keyFile)
            ERR_clear_error()
        }
        // The callback keeps OpenSSL from asking for a passphrase.
        guard let keyFile, let key = Key(owning: PEM_read_bio_PrivateKey(keyFile, nil, { _, _, _, _ in 0 }, nil)) else {
            throw TLSError(reason: "\(keyPath) is unreadable, or is not an unencrypted key in PEM form")
        }
        for certificate in Certificate.all(in: bundlePath)
        where X509_check_private_key(certificate.pointer, key.pointer) == 1 {
            self.certificate = certificate
            self.key = key
            return
        }
        throw TLSError(reason: "\(keyPath) is not the key of a certificate in \(bundlePath)")
    }

    /// Creates a client's key: the private one in PEM form, and the public one as a SubjectPublicKeyInfo in DER.
    package static func makeClientKey() throws(TLSError) -> (privateKey: String, publicKey: [UInt8]) {
        let key = try makeKey()
        var bytes: UnsafeMutablePointer<UInt8>?
        let count = i2d_PUBKEY(key.pointer, &bytes)
        defer { CRYPTO_free(bytes, nil, 0) }
        guard count > 0 else { throw failure }
        return (
            try pem { PEM_write_bio_PrivateKey($0, key.pointer, nil, nil, 0, nil, nil) },
            Array(UnsafeBufferPointer(start: bytes, count: Int(count)))
        )
    }

    /// Issues a certificate for a client's own key; see `CertificateSigner`.
    package func sign(_ client: ClientIdentity, publicKey: [UInt8], seconds: Int) throws(LoginError) -> String {
        let key: Key = try Self.key(inDER: publicKey)
        do throws(TLSError) {
            let names = "URI:" + ClientCertificate.uri(role: client.role, scope: client.scope)
            let leaf = try certify(key, name: client.name, usage: "clientAuth", names: names, seconds: seconds)
            return try Self.pem { PEM_write_bio_X509($0, leaf.pointer) }
        } catch {
            throw .unavailable(error.reason)
        }
    }

    private static func key(inDER publicKey: [UInt8]) throws(LoginError) -> Key {
        defer { ERR_clear_error() }
        let parsed = publicKey.withUnsafeBufferPointer { buffer in
            var start = buffer.baseAddress
            return (1...Self.publicKeyBytesMax).contains(buffer.count) ? d2i_PUBKEY(nil, &start, buffer.count) : nil
        }
        guard let key = Key(owning: parsed), EVP_PKEY_get_security_bits(key.pointer) >= 112 else {
            throw .malformed(
                "the header Public-Key must be a P-256 key, or an RSA key of at least 2048 bits, as printed by "
                    + "`openssl pkey -in key.pem -pubout -outform DER | openssl base64 -A`")
        }
        return key
    }

    /// Issues the certificate of one node for its own key; see `NodeCertificateIssuer`.
    package func sign(node: PeerID, hosts: [String], publicKey: [UInt8], seconds: Int) throws(LoginError) -> String {
        try sign(node: node, hosts: hosts, key: Self.key(inDER: publicKey), seconds: seconds)
    }

    /// Issues a node's certificate again; see `NodeCertificateIssuer`.
    package func renew(_ text: String, of node: PeerID, seconds: Int) throws(LoginError) -> String {
        defer { ERR_clear_error() }
        guard let previous = Certificate.first(inPEM: text), X509_verify(previous.pointer, key.pointer) == 1,
            previous.fields[.uri] == [Self.uri(of: node)], let own = Key(owning: X509_get_pubkey(previous.pointer))
        else {
            throw .denied("its CA has not issued that certificate to this node; run `peerbuild join` with a new token")
        }
        return try sign(
            node: node, hosts: previous.fields[.dns, default: []] + previous.addresses, key: own, seconds: seconds)
    }

    private static func uri(of node: PeerID) -> String { "peerbuild:node?id=\(node)" }

    private func sign(node: PeerID, hosts: [String], key: Key, seconds: Int) throws(LoginError) -> String {
        do throws(TLSError) {
            let names: [String] = try Self.alternativeNames(of: hosts) + ["URI:" + Self.uri(of: node)]
            let leaf: Certificate = try certify(
                key, name: "peerbuild-node", usage: "serverAuth", names: names.joined(separator: ","), seconds: seconds)
            return try Self.pem { PEM_write_bio_X509($0, leaf.pointer) }
        } catch {
            throw .unavailable(error.reason)
        }
    }

    /// Returns the lifetimes of the certificates in a PEM file.
    package static func lifetimes(in path: String) -> [CertificateLifetime] {
        Certificate.all(in: path).map { CertificateLifetime(start: $0.start, end: $0.expiry) }
    }

    /// Returns the common name, and the DNS names and then the IP addresses, of the certificate in a PEM file.
    package static func names(in path: String) -> (common: String?, hosts: [String]) {
        defer { ERR_clear_error() }
        guard let certificate = Certificate.all(in: path).first else { return (nil, []) }
        let fields = certificate.fields
        return (fields[.commonName]?.first, fields[.dns, default: []] + certificate.addresses)
    }

    /// Returns the Unix second at which the certificate in a PEM file expires; 0 if there is none.
    package static func expiry(in path: String) -> Int { Certificate.all(in: path).first?.expiry ?? 0 }

    /// Returns the CA's own certificate and key.
    package func export() throws(TLSError) -> Issued { try Self.export(certificate, key) }

    /// Issues a certificate for DNS names and IP addresses, which no client can authenticate with.
    package func issueServer(hosts: [String], seconds: Int) throws(TLSError) -> Issued {
        let names: [String] = try Self.alternativeNames(of: hosts)
        return try issue("peerbuild-node", usage: "serverAuth", names: names.joined(separator: ","), seconds: seconds)
    }

    private static func alternativeNames(of hosts: [String]) throws(TLSError) -> [String] {
        if let problem = hosts.lazy.compactMap(CertificateHost.problem).first { throw TLSError(reason: problem) }
        return hosts.map { (IPAddress($0) == nil ? "DNS:" : "IP:") + $0 }
    }

    /// Issues a client certificate with an embedded role.
    package func issueClient(name: String, role: Role, scope: CacheScope, seconds: Int) throws(TLSError) -> Issued {
        let uri = ClientCertificate.uri(role: role, scope: scope)
        return try issue(name, usage: "clientAuth", names: "URI:" + uri, seconds: seconds)
    }

    private func issue(_ name: String, usage: String, names: String, seconds: Int) throws(TLSError) -> Issued {
        let key = try Self.makeKey()
        return try Self.export(certify(key, name: name, usage: usage, names: names, seconds: seconds), key)
    }

    private func certify(
        _ key: Key, name: String, usage: String, names: String, seconds: Int
    ) throws(TLSError) -> Certificate {
        let remaining = certificate.expiry - time(nil)
        guard seconds <= remaining else {
            throw TLSError(
                reason: "the CA expires in \(max(0, remaining) / 3_600)h, before the certificate would; "
                    + "use a shorter --ttl, or a new CA")
        }
        return try Self.make(
            for: key, name: name, seconds: seconds, issuer: self,
            extensions: [
                (NID_basic_constraints, "critical,CA:FALSE"), (NID_key_usage, "critical,digitalSignature"),
                (NID_ext_key_usage, usage), (NID_subject_alt_name, names), (NID_authority_key_identifier, "keyid"),
            ])
    }

    private static func makeKey() throws(TLSError) -> Key {
        let generator = EVP_PKEY_CTX_new_from_name(nil, "EC", nil)
        defer { EVP_PKEY_CTX_free(generator) }
        var generated: OpaquePointer?
        guard let generator, EVP_PKEY_keygen_init(generator) == 1, EVP_PKEY_CTX_set_group_name(generator, "P-256") == 1,
            EVP_PKEY_generate(generator, &generated) == 1, let key = Key(owning: generated)
        else { throw failure }
        return key
    }

    /// Creates the certificate of a key, which is self-signed without an issuer.
    ///
    /// The values of `extensions` have the syntax of x509v3_config(5).
    private static func make(
        for key: Key, name: String, seconds: Int, issuer: CertificateAuthority?, extensions: [(Int32, String)]
    ) throws(TLSError) -> Certificate {
        let serial = BN_new()
        defer { BN_free(serial) }
        guard let serial, let certificate = Certificate(owning: X509_new()) else { throw failure }
        let (subject, signer) = (certificate.pointer, (issuer?.certificate ?? certificate).pointer)
        // With MBSTRING_UTF8, OpenSSL would limit the name to 64 characters, which project paths exceed.
        guard X509_set_version(subject, Int(X509_VERSION_3)) == 1, X509_set_pubkey(subject, key.pointer) == 1,
            BN_rand(serial, 127, BN_RAND_TOP_ONE, BN_RAND_BOTTOM_ANY) == 1,
            BN_to_ASN1_INTEGER(serial, X509_get_serialNumber(subject)) != nil,
            X509_gmtime_adj(X509_getm_notBefore(subject), -CertificateLifetime.clockSkewSeconds) != nil,
            X509_gmtime_adj(X509_getm_notAfter(subject), seconds) != nil,
            X509_NAME_add_entry_by_txt(X509_get_subject_name(subject), "CN", V_ASN1_UTF8STRING, name, -1, -1, 0) == 1,
            X509_set_issuer_name(subject, X509_get_subject_name(signer)) == 1
        else { throw failure }
        var context = X509V3_CTX()
        X509V3_set_ctx(&context, signer, subject, nil, nil, 0)
        for (type, value) in [(NID_subject_key_identifier, "hash")] + extensions {
            guard let made = X509V3_EXT_nconf_nid(nil, &context, type, value) else { throw failure }
            defer { X509_EXTENSION_free(made) }
            guard X509_add_ext(subject, made, -1) == 1 else { throw failure }
        }
        guard X509_sign(subject, (issuer?.key ?? key).pointer, EVP_sha256()) > 0 else { throw failure }
        return certificate
    }

    private static func export(_ certificate: Certificate, _ key: Key) throws(TLSError) -> Issued {
        Issued(
            certificate: try pem { PEM_write_bio_X509($0, certificate.pointer) },
            key: try pem { PEM_write_bio_PrivateKey($0, key.pointer, nil, nil, 0, nil, nil) })
    }

    private static func pem(_ write: (OpaquePointer) -> Int32) throws(TLSError) -> String {
        guard let buffer = BIO_new(BIO_s_mem()) else { throw failure }
        defer { BIO_free(buffer) }
        guard write(buffer) == 1 else { throw failure }
        let count = BIO_ctrl_pending(buffer)
        var bytes = [UInt8](repeating: 0, count: count)
        guard BIO_read(buffer, &bytes, Int32(count)) == count else { throw failure }
        return String(decoding: bytes, as: UTF8.self)
    }

    private static var failure: TLSError { TLSError(reason: "cannot create a certificate: \(OpenSSLError.text)") }
}

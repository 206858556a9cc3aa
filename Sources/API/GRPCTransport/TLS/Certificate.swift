internal import Authorization
internal import COpenSSL
internal import Glibc
internal import IPAddresses

/// An X.509 certificate, parsed by OpenSSL.
final class Certificate {
    let pointer: OpaquePointer

    /// Takes ownership of an `X509`.
    init?(owning pointer: OpaquePointer?) {
        guard let pointer else { return nil }
        self.pointer = pointer
    }

    deinit { X509_free(pointer) }

    /// Reads the certificates of a PEM file, in order; none if it cannot be read.
    static func all(in path: String) -> [Certificate] {
        // The end of the file leaves an error on this thread's queue.
        defer { ERR_clear_error() }
        guard let file = BIO_new_file(path, "r") else { return [] }
        defer { BIO_free(file) }
        return Array(AnyIterator { Certificate(owning: PEM_read_bio_X509(file, nil, nil, nil)) })
    }

    static func first(inPEM text: String) -> Certificate? {
        Array(text.utf8).withUnsafeBytes { bytes in
            guard let buffer = BIO_new_mem_buf(bytes.baseAddress, Int32(clamping: bytes.count)) else { return nil }
            defer { BIO_free(buffer) }
            // The callback keeps OpenSSL from asking for a passphrase.
            return Certificate(owning: PEM_read_bio_X509(buffer, nil, { _, _, _, _ in 0 }, nil))
        }
    }

    /// The Unix time at which it becomes valid.
    var start: Int {
        var time: tm = tm()
        return ASN1_TIME_to_tm(X509_get0_notBefore(pointer), &time) == 1 ? timegm(&time) : 0
    }

    /// The Unix time at which it expires.
    var expiry: Int { Self.expiry(of: pointer) ?? 0 }

    /// Returns the Unix time at which an `X509` expires; nil if that time is invalid.
    static func expiry(of certificate: OpaquePointer) -> Int? {
        var time = tm()
        return ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &time) == 1 ? timegm(&time) : nil
    }

    /// Whether it has the mark of a CA that `peerbuild cert init` made.
    var isClusterCA: Bool { fields[.uri] == [ClientCertificate.authorityURI] }

    /// The attributes of the subject, and the subject alternative names.
    var fields: [ClientCertificate.Field: [String]] {
        var fields: [ClientCertificate.Field: [String]] = [:]
        let attributes: [Int32: ClientCertificate.Field] = [
            NID_commonName: .commonName, NID_organizationName: .organization,
            NID_organizationalUnitName: .organizationalUnit,
        ]
        let subject = X509_get_subject_name(pointer)
        for index in 0..<max(0, X509_NAME_entry_count(subject)) {
            let entry = X509_NAME_get_entry(subject, index)
            guard let field = attributes[OBJ_obj2nid(X509_NAME_ENTRY_get_object(entry))] else { continue }
            fields[field, default: []].append(Self.text(X509_NAME_ENTRY_get_data(entry)))
        }
        let types: [Int32: ClientCertificate.Field] = [GEN_DNS: .dns, GEN_URI: .uri, GEN_EMAIL: .email]
        forEachAlternativeName { type, value in
            guard let field = types[type] else { return }
            fields[field, default: []].append(Self.text(value))
        }
        return fields
    }

    /// The IP addresses among the subject alternative names.
    var addresses: [String] {
        var found: [String] = []
        forEachAlternativeName { type, value in
            guard type == GEN_IPADD else { return }
            let count = Int(ASN1_STRING_length(value))
            guard count == 4 || count == 16 else { return }
            let bytes: [UInt8] = Array(UnsafeBufferPointer(start: ASN1_STRING_get0_data(value), count: count))
            found.append(IPAddress(bytes: bytes).text)
        }
        return found
    }

    /// Visits the subject alternative names; `body` must check that the type is one whose value is a string.
    private func forEachAlternativeName(_ body: (_ type: Int32, _ value: UnsafeMutablePointer<ASN1_STRING>) -> Void) {
        guard let names = OpaquePointer(X509_get_ext_d2i(pointer, NID_subject_alt_name, nil, nil)) else { return }
        defer { GENERAL_NAMES_free(names) }
        for index in 0..<max(0, OPENSSL_sk_num(names)) {
            var type: Int32 = -1
            let name = OPENSSL_sk_value(names, index)?.assumingMemoryBound(to: GENERAL_NAME.self)
            guard let value = GENERAL_NAME_get0_value(name, &type) else { continue }
            body(type, value.assumingMemoryBound(to: ASN1_STRING.self))
        }
    }

    /// Converts the whole string, so that a NUL in it cannot hide the rest.
    private static func text(_ string: UnsafeMutablePointer<ASN1_STRING>?) -> String {
        var bytes: UnsafeMutablePointer<UInt8>?
        let count = ASN1_STRING_to_UTF8(&bytes, string)
        defer { CRYPTO_free(bytes, nil, 0) }
        return String(decoding: UnsafeBufferPointer(start: bytes, count: Int(max(0, count))), as: UTF8.self)
    }
}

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

    /// The Unix time at which it expires.
    var expiry: Int {
        var time = tm()
        return ASN1_TIME_to_tm(X509_get0_notAfter(pointer), &time) == 1 ? timegm(&time) : 0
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
        guard let names = OpaquePointer(X509_get_ext_d2i(pointer, NID_subject_alt_name, nil, nil)) else {
            return fields
        }
        defer { GENERAL_NAMES_free(names) }
        let types: [Int32: ClientCertificate.Field] = [GEN_DNS: .dns, GEN_URI: .uri, GEN_EMAIL: .email]
        for index in 0..<max(0, OPENSSL_sk_num(names)) {
            var type: Int32 = -1
            let name = OPENSSL_sk_value(names, index)?.assumingMemoryBound(to: GENERAL_NAME.self)
            guard let value = GENERAL_NAME_get0_value(name, &type), let field = types[type] else { continue }
            fields[field, default: []].append(Self.text(value.assumingMemoryBound(to: ASN1_STRING.self)))
        }
        return fields
    }

    /// The IP addresses among the subject alternative names.
    var addresses: [String] {
        guard let names = OpaquePointer(X509_get_ext_d2i(pointer, NID_subject_alt_name, nil, nil)) else { return [] }
        defer { GENERAL_NAMES_free(names) }
        return (0..<max(0, OPENSSL_sk_num(names))).compactMap { index in
            var type: Int32 = -1
            let name = OPENSSL_sk_value(names, index)?.assumingMemoryBound(to: GENERAL_NAME.self)
            guard let value = GENERAL_NAME_get0_value(name, &type), type == GEN_IPADD else { return nil }
            let bytes = value.assumingMemoryBound(to: ASN1_STRING.self)
            let count = Int(ASN1_STRING_length(bytes))
            guard count == 4 || count == 16 else { return nil }
            return IPAddress(bytes: Array(UnsafeBufferPointer(start: ASN1_STRING_get0_data(bytes), count: count))).text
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

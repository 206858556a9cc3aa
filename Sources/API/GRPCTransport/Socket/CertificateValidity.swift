internal import COpenSSL

/// The period in which a certificate is valid, in seconds from now; negative values are in the past.
package struct CertificateValidity: Sendable, Hashable {
    /// Seconds until it becomes valid.
    package let start: Int
    /// Seconds until it expires.
    package let end: Int

    /// Reads the certificates of a PEM file, in order; none if it cannot be read.
    package static func all(in path: String) -> [CertificateValidity] {
        // The end of the file leaves an error on this thread's queue.
        defer { ERR_clear_error() }
        guard let file = BIO_new_file(path, "r") else { return [] }
        defer { BIO_free(file) }
        var all: [CertificateValidity] = []
        while let certificate = PEM_read_bio_X509(file, nil, nil, nil) {
            defer { X509_free(certificate) }
            all.append(
                CertificateValidity(
                    start: seconds(until: X509_get0_notBefore(certificate)),
                    end: seconds(until: X509_get0_notAfter(certificate))))
        }
        return all
    }

    private static func seconds(until time: UnsafePointer<ASN1_TIME>?) -> Int {
        var (days, seconds): (Int32, Int32) = (0, 0)
        ASN1_TIME_diff(&days, &seconds, nil, time)
        return Int(days) * 86_400 + Int(seconds)
    }
}

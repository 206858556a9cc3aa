internal import GRPCTransport
package import Interfaces

extension APITLS {
    /// A certificate gets a warning this long before it expires, or in the last tenth of a shorter life: two weeks.
    private static let renewalSeconds = 14 * 86_400

    /// Checks that the files can be loaded, that the key is the certificate's, and that the certificates are valid now.
    package func diagnose() -> [Finding] {
        do throws(APIServerError) { _ = try context() } catch {
            return [
                Finding(
                    .error, .certificates, "\(error)", remedy: "name readable PEM files, and the certificate's own key")
            ]
        }
        return Self.diagnoseValidity(certificate: certificate, authority: authority)
    }

    /// Checks the validity periods of a certificate with its chain, and of a CA; files without certificates are skipped.
    package static func diagnoseValidity(certificate: String?, authority: String?) -> [Finding] {
        // A chain ends with its first certificate to expire, a bundle of CAs with its last.
        let chain = certificate.flatMap { path in
            CertificateValidity.all(in: path).min { $0.end < $1.end }.map { finding($0, path) }
        }
        let bundle = authority.flatMap { path in
            CertificateValidity.all(in: path).max { $0.end < $1.end }.map { finding($0, path) }
        }
        return [chain, bundle].compactMap(\.self)
    }

    private static func finding(_ validity: CertificateValidity, _ path: String) -> Finding {
        if validity.end <= 0 {
            return Finding(.error, .certificates, "\(path) expired \(text(-validity.end)) ago", remedy: "renew it")
        }
        if validity.start > 0 {
            return Finding(
                .error, .certificates, "\(path) becomes valid in \(text(validity.start))",
                remedy: "check the clocks of this machine and of the one that issued it")
        }
        let message = "\(path) expires in \(text(validity.end))"
        let isDue = validity.end < min(renewalSeconds, (validity.end - validity.start) / 10)
        return isDue
            ? Finding(.warning, .certificates, message, remedy: "renew it") : Finding(.ok, .certificates, message)
    }

    private static func text(_ seconds: Int) -> String {
        seconds >= 2 * 86_400
            ? "\(seconds / 86_400) days" : seconds >= 7_200 ? "\(seconds / 3_600) hours" : "\(seconds) s"
    }
}

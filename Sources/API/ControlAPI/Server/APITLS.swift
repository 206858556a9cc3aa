internal import GRPCTransport
package import Interfaces
internal import Synchronization

/// The TLS files of the client API.
package struct APITLS: Sendable, Hashable {
    /// The CA that must have signed a client's certificate; nil admits any client.
    package var authority: String?
    package var certificate: String
    package var key: String

    package init(authority: String?, certificate: String, key: String) {
        self.authority = authority
        self.certificate = certificate
        self.key = key
    }

    /// Reads the files; the error names the one that is unusable.
    func context() throws(APIServerError) -> TLSContext {
        do throws(TLSContext.FileError) {
            return try TLSContext.server(.init(authority: authority, certificate: certificate, key: key))
        } catch {
            throw .unreadableTLSFile(option: error.part.rawValue, path: error.path, reason: error.reason)
        }
    }
}

/// The TLS context for new connections, which a reload replaces.
final class CurrentTLS: Sendable {
    private let files: APITLS
    private let current: Mutex<TLSContext>

    init(_ files: APITLS) throws(APIServerError) {
        self.files = files
        let context = try files.context()
        current = Mutex(context)
    }

    var context: TLSContext { current.withLock { $0 } }

    /// Reads the files again; after an error the context stays as it is.
    func reload() throws(APIServerError) {
        let context = try files.context()
        current.withLock { $0 = context }
    }
}

extension APITLS {
    /// A warning is given two weeks before a certificate expires, or in the last tenth of its lifetime if that is
    /// shorter.
    private static let renewalSeconds = 14 * 86_400

    /// Checks that the files can be loaded, that the key is the certificate's, and that the certificates are valid now.
    package func diagnose() -> [Finding] {
        do throws(APIServerError) { _ = try context() } catch {
            return [
                Finding(
                    .error, .certificates, "\(error)",
                    remedy: "use readable PEM files, and the key that matches the certificate")
            ]
        }
        return Self.diagnoseValidity(certificate: certificate, authority: authority)
    }

    /// Checks the validity periods of a certificate with its chain, and of a CA; files without certificates are skipped.
    package static func diagnoseValidity(certificate: String?, authority: String?) -> [Finding] {
        // A chain expires with its earliest certificate, a CA bundle with its latest.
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

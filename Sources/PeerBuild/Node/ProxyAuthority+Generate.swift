internal import GRPCTransport
internal import Synchronization
internal import Worker

extension ProxyAuthority {
    /// Longer than any step.
    private static let lifetimeSeconds = 30 * 86_400

    /// Creates a CA whose key exists only in memory.
    static func generate() throws -> ProxyAuthority {
        let authority = Mutex(try CertificateAuthority())
        return ProxyAuthority(certificate: try authority.withLock { try $0.export().certificate }) { host in
            let issued = try authority.withLock { try $0.issueServer(hosts: [host], seconds: lifetimeSeconds) }
            return (issued.certificate, issued.key)
        }
    }
}

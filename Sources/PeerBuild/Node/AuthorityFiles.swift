internal import Authorization
internal import ClusterModel
internal import GRPCTransport

/// The CA of a node with `--login-ca-key`; its files are read for each certificate, so that they can be replaced.
struct AuthorityFiles: NodeCertificateIssuer {
    private let key: String
    private let bundle: String

    /// Checks that the key is that of a certificate in the bundle.
    init(key: String, bundle: String) throws(ConfigurationError) {
        self.key = key
        self.bundle = bundle
        do throws(LoginError) { _ = try load() } catch {
            throw ConfigurationError(problems: ["--login-ca-key: \(error); name the key of the --tlscacert"])
        }
    }

    func load() throws(LoginError) -> CertificateAuthority {
        do throws(TLSError) { return try CertificateAuthority(keyPath: key, bundlePath: bundle) } catch {
            throw .unavailable(error.reason)
        }
    }

    func exportKey() throws(LoginError) -> String {
        do throws(TLSError) { return try PEMFile.read(key) } catch { throw .unavailable(error.reason) }
    }

    func issue(to node: PeerID, hosts: [String], publicKey: [UInt8], seconds: Int) throws(LoginError) -> String {
        try load().sign(node: node, hosts: hosts, publicKey: publicKey, seconds: seconds)
    }

    func renew(_ certificate: String, of node: PeerID, seconds: Int) throws(LoginError) -> String {
        try load().renew(certificate, of: node, seconds: seconds)
    }
}

internal import GRPCTransport
internal import Synchronization

/// The TLS files of the client API.
package struct APITLS: Sendable, Hashable {
    /// Clients must show a certificate that this authority signed; nil admits any client.
    package var authority: String?
    package var certificate: String
    package var key: String

    package init(authority: String?, certificate: String, key: String) {
        self.authority = authority
        self.certificate = certificate
        self.key = key
    }

    /// Reads the files; the error names the one that can't be used.
    func context() throws(APIServerError) -> TLSContext {
        do throws(TLSContext.FileError) {
            return try TLSContext.server(.init(authority: authority, certificate: certificate, key: key))
        } catch {
            let option =
                switch error.part {
                case .authority: "--tlscacert"
                case .certificate: "--tlscert"
                case .key: "--tlskey"
                }
            throw .unreadableTLSFile(option: option, path: error.path, reason: error.reason)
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

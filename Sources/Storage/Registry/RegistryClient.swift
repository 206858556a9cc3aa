package import HTTP
package import Logging
package import OCI

/// Speaks the OCI distribution protocol with any number of registries; one for a whole node.
package final class RegistryClient: Sendable {
    private let configuration: RegistryConfiguration
    private let client: HTTPClient
    private let logger: Logger

    package init(configuration: RegistryConfiguration, logger: Logger) {
        self.configuration = configuration
        self.logger = logger
        client = HTTPClient(limits: configuration.limits)
    }

    /// The node's timeouts and retries, which remote caches and downloads share.
    package var limits: HTTPLimits { configuration.limits }

    /// Access to the repository of `reference` as the owner of `credentials`.
    ///
    /// Tokens are kept in the access and nowhere else. `isInsecure` allows HTTP and unverified TLS for this access
    /// (the exporter attribute `registry.insecure`). `waiting` is told when the registry keeps a request waiting, and
    /// when that is over.
    package func repository(
        of reference: Reference, credentials: any CredentialSource, isInsecure: Bool = false,
        waiting: (@Sendable (_ text: String, _ isOver: Bool) -> Void)? = nil
    ) -> Repository {
        let transport = HTTPTransport(client: client, waiting: waiting)
        var configuration = configuration
        if isInsecure {
            configuration.hosts[reference.host, default: RegistryHostConfiguration()].insecure = true
            configuration.hosts[reference.host]?.http = true
        }
        return Repository(
            reference: reference, configuration: configuration, transport: transport,
            authorizer: Authorizer(credentials: credentials, transport: transport), logger: logger)
    }

    /// Closes all connections; nothing may be asked afterwards.
    package func shutdown() { client.shutdown() }
}

package import ClusterModel
package import HTTP
package import Logging
package import OCI

/// A client of the OCI distribution API for any number of registries.
///
/// A node has one.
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

    /// Whether the builds of a scope may use the node's own credentials for registries and remote caches.
    package func allowsNodeCredentials(in scope: CacheScope) -> Bool { configuration.allowsNodeCredentials(scope) }

    /// Opens the repository of `reference` with a client's credentials.
    ///
    /// Tokens are stored only in the returned object. `isInsecure` allows HTTP and unverified TLS (the exporter
    /// attribute `registry.insecure`). `waiting` is called when a request starts and stops waiting for a slow registry.
    package func repository(
        of reference: Reference, credentials: any CredentialSource, isInsecure: Bool = false,
        waiting: (@Sendable (_ text: String, _ isOver: Bool) -> Void)? = nil
    ) -> Repository {
        let transport = HTTPTransport(
            client: client, waiting: waiting, mayUseKeyPairs: allowsNodeCredentials(in: credentials.scope))
        var configuration = configuration
        if isInsecure {
            configuration.hosts[reference.host, default: RegistryHostConfiguration()].insecure = true
            configuration.hosts[reference.host]?.http = true
        }
        return Repository(
            reference: reference, configuration: configuration, transport: transport,
            authorizer: Authorizer(credentials: credentials, transport: transport), logger: logger)
    }

    /// Closes all connections; the client must not be used afterwards.
    package func shutdown() { client.shutdown() }
}

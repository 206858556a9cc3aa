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
    private let challenges: KnownChallenges = KnownChallenges()
    private let mirrorWarnings: MirrorWarnings = MirrorWarnings()

    package init(configuration: RegistryConfiguration, logger: Logger) {
        self.configuration = configuration
        self.logger = logger
        client = HTTPClient(limits: configuration.limits)
    }

    /// Returns the timeouts and egress restrictions of all connections that the node opens for a build.
    ///
    /// Registries, remote caches, downloads, Git and the recording proxy have no other source of limits. `brought` has
    /// the rules of the build's coordinator, to which this node adds its own.
    package func limits(in scope: CacheScope, egress brought: [EgressRules], settings: SettingsID? = nil) -> HTTPLimits
    {
        let rules = brought + configuration.rules(scope, settings).egress.filter { !brought.contains($0) }
        var limits = configuration.limits
        for rule in rules where rule.hasLists { limits.egressLists.add(allow: rule.allow, deny: rule.deny) }
        if !rules.allowLoopback {
            limits.egress = limits.egress ?? EgressPolicy()
            limits.egress?.allowsLoopback = false
        }
        if !scope.isRoot { limits.egress?.memberPorts = configuration.memberPorts }
        return limits
    }

    /// Returns the limits of a build; without one, those of the root scope.
    @Sendable package func limits(for build: BuildIdentity?) -> HTTPLimits {
        limits(in: build?.scope ?? .root, egress: build?.egress ?? [], settings: build?.settings)
    }

    /// Returns this node's egress rules for a scope.
    package func egressRules(of scope: CacheScope) -> [EgressRules] { configuration.rules(scope, nil).egress }

    /// Whether the builds of a scope may use the node's own credentials for registries and remote caches.
    package func allowsNodeCredentials(in scope: CacheScope, settings: SettingsID? = nil) -> Bool {
        configuration.rules(scope, settings).allowsNodeCredentials
    }

    /// Opens the repository of `reference` with a client's credentials.
    ///
    /// Tokens are stored only in the returned object. `isInsecure` allows HTTP and unverified TLS (the exporter
    /// attribute `registry.insecure`). `waiting` is called when a request starts and stops waiting for a slow registry.
    package func repository(
        of reference: Reference, credentials: any CredentialSource, isInsecure: Bool = false, usesMirrors: Bool = true,
        waiting: (@Sendable (_ text: String, _ isOver: Bool) -> Void)? = nil
    ) -> Repository {
        var configuration = configuration
        let rules: RegistryConfiguration.Rules = configuration.rules(credentials.scope, credentials.settings)
        configuration.hosts = rules.hosts ?? configuration.hosts
        configuration.limits = limits(in: credentials.scope, egress: credentials.egress, settings: credentials.settings)
        let transport = HTTPTransport(
            client: client.with(configuration.limits, for: credentials.scope.path), waiting: waiting,
            mayUseKeyPairs: credentials.acceptsNodeCredentials && rules.allowsNodeCredentials)
        if !usesMirrors { configuration.hosts[reference.host]?.mirrors = [] }
        if isInsecure {
            configuration.hosts[reference.host, default: RegistryHostConfiguration()].insecure = true
            configuration.hosts[reference.host]?.http = true
        }
        return Repository(
            reference: reference, configuration: configuration, transport: transport,
            authorizer: Authorizer(credentials: credentials, transport: transport, challenges: challenges),
            mirrorWarnings: mirrorWarnings, logger: logger)
    }

    /// Closes all connections; the client must not be used afterwards.
    package func shutdown() { client.shutdown() }
}

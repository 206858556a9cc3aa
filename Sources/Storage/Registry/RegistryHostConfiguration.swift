package import ClusterModel
package import HTTP

/// The configuration of one registry host (`[registry."HOST"]` in buildkitd.toml).
package struct RegistryHostConfiguration: Sendable, Hashable {
    /// Whether to use plain HTTP; nil allows it only for loopback addresses.
    ///
    /// Together with `insecure`, TLS is tried first.
    package var http: Bool?
    /// Whether to accept any TLS certificate.
    package var insecure: Bool
    /// The mirrors to try before the registry when pulling: `host[:port][/path]`, optionally with a scheme.
    package var mirrors: [String]
    /// Paths of PEM files with certificate authorities, in addition to the system's.
    package var ca: [String]
    /// The client certificates for a registry that requests one.
    package var keyPairs: [KeyPair]
    /// Directories in the layout of Docker's `certs.d`: authorities in `*.crt`, key pairs in `*.cert` and `*.key`.
    package var tlsDirectories: [String] = []

    /// A client certificate and its key: paths of PEM files.
    package struct KeyPair: Sendable, Hashable {
        package var key: String
        package var certificate: String

        package init(key: String, certificate: String) {
            self.key = key
            self.certificate = certificate
        }
    }

    package init(
        http: Bool? = nil, insecure: Bool = false, mirrors: [String] = [], ca: [String] = [], keyPairs: [KeyPair] = []
    ) {
        self.http = http
        self.insecure = insecure
        self.mirrors = mirrors
        self.ca = ca
        self.keyPairs = keyPairs
    }
}

/// The settings of all registry hosts, and the limits of every request.
package struct RegistryConfiguration: Sendable {
    /// The settings by host as it appears in references, such as `docker.io` or `registry.local:5000`.
    package var hosts: [String: RegistryHostConfiguration]
    /// Timeouts and retries.
    package var limits: HTTPLimits
    /// Whether the builds of a scope may use the node's own credentials, such as the client certificates in `hosts`.
    package var allowsNodeCredentials: @Sendable (CacheScope) -> Bool = { $0.isRoot }
    /// Returns the node's egress rules for a scope.
    package var egressRules: @Sendable (CacheScope) -> [EgressRules] = { _ in [] }
    /// The ports that builds in a scope must not reach.
    package var memberPorts: MemberPorts?

    package init(hosts: [String: RegistryHostConfiguration] = [:], limits: HTTPLimits = HTTPLimits()) {
        self.hosts = hosts
        self.limits = limits
    }
}

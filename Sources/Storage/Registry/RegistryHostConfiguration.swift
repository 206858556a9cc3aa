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
    /// Like `ca`, as the text of the certificates.
    package var authorityText: String?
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
    /// What the cluster's settings say about the builds of one scope.
    package struct Rules: Sendable {
        /// Nil leaves the `hosts` of the configuration.
        package var hosts: [String: RegistryHostConfiguration]?
        /// Whether they may use the node's own credentials, such as the client certificates in `hosts`.
        package var allowsNodeCredentials: Bool
        package var egress: [EgressRules]

        package init(
            hosts: [String: RegistryHostConfiguration]? = nil, allowsNodeCredentials: Bool, egress: [EgressRules] = []
        ) {
            self.hosts = hosts
            self.allowsNodeCredentials = allowsNodeCredentials
            self.egress = egress
        }
    }

    /// The settings by host as it appears in references, such as `docker.io` or `registry.local:5000`.
    package var hosts: [String: RegistryHostConfiguration]
    /// Timeouts and retries.
    package var limits: HTTPLimits
    /// Returns the rules for a scope, under a build's settings or the current ones.
    package var rules: @Sendable (CacheScope, SettingsID?) -> Rules = { scope, _ in
        Rules(allowsNodeCredentials: scope.isRoot)
    }
    /// The ports that builds in a scope must not reach.
    package var memberPorts: MemberPorts?

    package init(hosts: [String: RegistryHostConfiguration] = [:], limits: HTTPLimits = HTTPLimits()) {
        self.hosts = hosts
        self.limits = limits
    }
}

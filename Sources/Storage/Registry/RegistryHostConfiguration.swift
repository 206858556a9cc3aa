package import HTTP

/// What an operator says about one registry host (`[registry."HOST"]` of buildkitd.toml).
package struct RegistryHostConfiguration: Sendable, Hashable {
    /// Speak HTTP without TLS; nil allows that only for this machine's own addresses.
    ///
    /// Together with `insecure`, TLS is tried first.
    package var http: Bool?
    /// Accept any TLS certificate.
    package var insecure: Bool
    /// Hosts that are asked before the registry itself when pulling; `host[:port][/path]`, optionally with a scheme.
    package var mirrors: [String]
    /// Paths of PEM files with certificate authorities, in addition to the system's.
    package var ca: [String]
    /// Certificates to show to a registry that asks for one.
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

/// How registries are spoken to: per host settings and the limits of every request.
package struct RegistryConfiguration: Sendable {
    /// By host as it stands in references, such as `docker.io` or `registry.local:5000`.
    package var hosts: [String: RegistryHostConfiguration]
    /// Timeouts and retries.
    package var limits: HTTPLimits

    package init(hosts: [String: RegistryHostConfiguration] = [:], limits: HTTPLimits = HTTPLimits()) {
        self.hosts = hosts
        self.limits = limits
    }
}

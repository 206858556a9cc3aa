internal import HTTP
internal import IPAddresses

/// The base URL and settings of a registry or one of its mirrors.
struct RegistryEndpoint: Sendable, Hashable {
    enum Scheme {
        case https
        case http
        /// TLS without verification, or plain HTTP if the host has no TLS (`http` together with `insecure`).
        case httpsOrHTTP
    }

    /// The host and port to connect to.
    var host: String
    /// A mirror's path between `/v2/` and the repository; empty or `a/b`.
    var pathPrefix = ""
    var scheme: Scheme
    /// The registry host that this endpoint mirrors; nil for the registry itself.
    var mirrors: String?
    var settings = RegistryHostConfiguration()

    /// The host of Docker Hub's API, which differs from `docker.io` in references.
    private static let hubHost = "registry-1.docker.io"

    /// Scheme, host and port.
    var origin: String { (scheme == .http ? "http://" : "https://") + host }

    /// Whether credentials may be sent to `url`: over TLS, to loopback, or if this endpoint is insecure anyway.
    func maySendCredentials(to url: String) -> Bool {
        url.hasPrefix("https://") || scheme != .https || settings.insecure || RegistryClient.isLoopback(url)
    }

    /// Returns the endpoint for a redirect or upload location; a host without its own settings inherits these.
    func redirected(to other: String, in configuration: RegistryConfiguration) -> RegistryEndpoint {
        guard other != host.lowercased() else { return self }
        guard configuration.hosts[other] == nil else { return .registry(other, in: configuration) }
        return RegistryEndpoint(host: other, scheme: scheme == .https ? .https : .http, settings: settings)
    }

    /// Returns the URL of a repository's `path`, such as `manifests/latest`.
    func url(repository: String, path: String) -> String {
        let query = mirrors.map { (path.contains("?") ? "&" : "?") + "ns=" + $0 } ?? ""
        return origin + "/v2/" + scopeName(repository: repository) + "/" + path + query
    }

    /// The repository name in token scopes.
    func scopeName(repository: String) -> String {
        pathPrefix.isEmpty ? repository : pathPrefix + "/" + repository
    }

    /// Returns the registry endpoint for the host of a reference.
    static func registry(_ host: String, in configuration: RegistryConfiguration) -> RegistryEndpoint {
        let settings = configuration.hosts[host] ?? RegistryHostConfiguration()
        let allowsHTTP = settings.http ?? IPAddress.isLoopback(authority: host)
        return RegistryEndpoint(
            host: host == "docker.io" ? hubHost : host,
            scheme: !allowsHTTP ? .https : settings.insecure ? .httpsOrHTTP : .http, settings: settings)
    }

    /// The endpoints to pull from, in order: mirrors, then the registry itself.
    static func forPulling(from host: String, in configuration: RegistryConfiguration) -> [RegistryEndpoint] {
        let registry = registry(host, in: configuration)
        return registry.settings.mirrors.compactMap { mirror($0, of: host, in: configuration) } + [registry]
    }

    private static func mirror(
        _ text: String, of host: String, in configuration: RegistryConfiguration
    ) -> RegistryEndpoint? {
        // As in BuildKit, a user and password are ignored. They would serve every scope, and errors show the host.
        guard let address = HTTPAddress(text, defaultScheme: "none") else { return nil }
        var endpoint = Self.registry(address.authority, in: configuration)
        endpoint.pathPrefix = address.path.split(separator: "/").joined(separator: "/")
        endpoint.scheme = ["http": .http, "https": .https][address.scheme] ?? endpoint.scheme
        endpoint.mirrors = host
        return endpoint
    }
}

extension RegistryClient {
    /// Whether a URL, an image name or a host names this machine's loopback, which other machines do not reach.
    package static func isLoopback(_ address: String) -> Bool {
        HTTPAddress(address, defaultScheme: "https").map { IPAddress.isLoopback(authority: $0.authority) } ?? false
    }
}

/// The host and scopes that a request needs access to.
struct RequestTarget: Sendable {
    /// The host that receives the request; after a redirect it differs from the reference's registry.
    var endpoint: RegistryEndpoint
    var scopes: [String]
    /// The image or blob, for messages.
    var subject: String

    /// Creates the error for a response that violates the protocol.
    func invalid(_ detail: String) -> RegistryError {
        RegistryError(.invalid, subject: subject, host: endpoint.host, detail: detail)
    }
}

package import OCI

/// What one step fetched through the recording proxy.
package struct ProxyCapture: Hashable, Sendable {
    /// A request whose response cannot be identified by a digest; the reasons are BuildKit's.
    package struct Incomplete: Hashable, Sendable, Encodable {
        package var method: String?
        package var uri: String?
        package var reason: String
        /// The digest of the step's vertex, and its command; the coordinator adds them.
        package var op: String?
        package var name: String?

        package init(method: String? = nil, uri: String? = nil, reason: String) {
            self.method = method
            self.uri = uri
            self.reason = reason
        }
    }

    /// The digests of the complete responses to `GET` requests, by URL.
    package var materials: [String: Digest] = [:]
    package var incomplete: [Incomplete] = []

    package init() {}
}

/// The decision of a build's source policies about a request to the recording proxy.
package enum ProxyDecision: Hashable, Sendable {
    /// The URL differs from the requested one if a policy has converted it.
    case allow(url: String)
    case deny(reason: String)
}

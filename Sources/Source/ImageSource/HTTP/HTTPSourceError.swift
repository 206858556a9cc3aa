package import OCI

/// An error of the HTTP source.
package enum HTTPSourceError: Error, Sendable, CustomStringConvertible {
    case status(String, Int, String)
    case unreachable(String, String)
    case tls(String, String)
    case checksum(String, wanted: Digest, actual: Digest)
    /// The signature check failed: the URL and the verifier's message.
    case signature(String, String)
    /// The client lacks the source's auth secret: the URL and the secret's name.
    case secretMissing(String, String)
    /// The URL is a client upload, but the build has no client session.
    case clientMissing
    /// An invalid source attribute: its name, its value and the remedy.
    case attribute(String, String, String)

    package var description: String {
        switch self {
        case .status(let url, let code, let phrase):
            // Clients match the start of the message.
            "invalid response status \(code)\(phrase.isEmpty ? "" : " (" + phrase + ")") for \(url)"
                + (code == 401 || code == 403
                    ? "; pass credentials for this host in the secret HTTP_AUTH_HEADER_HOST" : "")
        case .unreachable(let url, let why):
            "failed to load \(url): \(why); check the address and the network of the node"
        case .tls(let url, let why):
            "failed to load \(url): \(why); if the node lacks the server's CA, add it to /etc/ssl/certs or set "
                + "SSL_CERT_FILE, and restart the node"
        case .checksum(let url, let wanted, let actual):
            "digest mismatch for \(url): \(actual) (expected: \(wanted))"
        case .signature(let url, let why): "failed to verify pgp signature of \(url): \(why)"
        case .secretMissing(let url, let id):
            "failed to retrieve HTTP auth secret \(id) for \(url): the client has no such secret; pass it with "
                + "--secret id=\(id)"
        case .clientMissing: "the context is an upload, but the build has no client session"
        case .attribute(let name, let value, let remedy): "invalid source attribute \(name)=\(value): \(remedy)"
        }
    }
}

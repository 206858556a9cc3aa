package import OCI

/// Why a file of the web could not be had.
package enum HTTPSourceError: Error, Sendable, CustomStringConvertible {
    case status(String, Int, String)
    case unreachable(String, String)
    case checksum(String, wanted: Digest, actual: Digest)
    /// The file does not have the signature that the build demands: the address and the verifier's words.
    case signature(String, String)
    /// The client has no secret of the name that the source gives: the address and that name.
    case secretMissing(String, String)
    /// The address is a client's upload, and no client is behind the build.
    case clientMissing
    /// An attribute of the source makes no sense: its name, value and what to write.
    case attribute(String, String, String)

    package var description: String {
        switch self {
        case .status(let url, let code, let phrase):
            // Clients look for the first words.
            "invalid response status \(code)\(phrase.isEmpty ? "" : " (" + phrase + ")") for \(url)"
                + (code == 401 || code == 403 ? "; pass credentials for this host in the secret HTTP_AUTH_HEADER_HOST" : "")
        case .unreachable(let url, let why):
            "failed to load \(url): \(why); check the address and the network of the node"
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

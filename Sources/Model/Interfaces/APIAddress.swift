/// An address on which a node serves clients: `unix:///path` or `tcp://host:port`.
package enum APIAddress: Sendable, Hashable, CustomStringConvertible {
    case unix(path: String)
    /// `host` is a name or an address, IPv6 without brackets.
    ///
    /// Port 0 selects a free port.
    case tcp(host: String, port: UInt16)

    package var description: String {
        switch self {
        case .unix(let path): "unix://" + path
        case .tcp(let host, let port): "tcp://" + (host.contains(":") ? "[\(host)]" : host) + ":\(port)"
        }
    }
}

internal import ClusterModel

/// An address on which a node or a buildkitd serves clients: `unix:///path` or `tcp://host:port`.
package enum APIAddress: Sendable, Hashable, CustomStringConvertible {
    case unix(path: String)
    /// `host` is a name or an address, IPv6 without brackets.
    ///
    /// Port 0 selects a free port.
    case tcp(host: String, port: UInt16)

    /// The default socket of a node on this machine.
    package static let standard = APIAddress.unix(path: "/run/peerbuild/peerbuild.sock")
    /// The longest path that fits `sockaddr_un` with its terminating zero.
    private static let pathBytesMax = 107

    /// Parses an address as users write it.
    package init(_ text: String) throws(APIAddressError) {
        if text.hasPrefix("unix://") {
            let path = String(text.dropFirst("unix://".count))
            guard path.hasPrefix("/") else {
                throw APIAddressError(text, "a Unix socket needs an absolute path, such as unix:///run/peerbuild.sock")
            }
            guard path.utf8.count <= Self.pathBytesMax, !path.utf8.contains(0) else {
                throw APIAddressError(
                    text, "the path of a Unix socket is at most \(Self.pathBytesMax) bytes; choose a shorter one")
            }
            self = .unix(path: path)
        } else if text.hasPrefix("tcp://"), let address = PeerAddress(String(text.dropFirst("tcp://".count))) {
            self = .tcp(host: address.host, port: address.port)
        } else {
            throw APIAddressError(text, "expected unix:///PATH or tcp://HOST:PORT")
        }
    }

    /// Parses a comma-separated list of addresses to connect to.
    package static func list(_ text: String) throws(APIAddressError) -> [APIAddress] {
        var addresses: [APIAddress] = []
        for part in text.split(separator: ",").map(String.init) {
            let address = try APIAddress(part)
            if case .tcp(_, port: 0) = address { throw APIAddressError(part, "expected a port from 1 to 65535") }
            addresses.append(address)
        }
        guard !addresses.isEmpty else { throw APIAddressError(text, "expected unix:///PATH or tcp://HOST:PORT") }
        return addresses
    }

    /// Whether only this machine can reach the address.
    package var isLocal: Bool {
        switch self {
        case .unix: true
        case .tcp(let host, let port): PeerAddress(host: host, port: port).isLoopback
        }
    }

    package var description: String {
        switch self {
        case .unix(let path): "unix://" + path
        case .tcp(let host, let port): "tcp://\(PeerAddress(host: host, port: port))"
        }
    }
}

/// Text that is not an `APIAddress`.
package struct APIAddressError: Error, Hashable, CustomStringConvertible {
    package let description: String

    fileprivate init(_ text: String, _ reason: String) {
        description = "address '\(text)' is not valid: \(reason) (see --addr and PEERBUILD_HOST)"
    }
}

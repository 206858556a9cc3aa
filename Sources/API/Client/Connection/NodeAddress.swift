/// The client API address of a node or a buildkitd.
package enum NodeAddress: Sendable, Hashable, CustomStringConvertible {
    case unix(path: String)
    case tcp(host: String, port: Int)

    /// The default socket of a node on this machine.
    package static let standard = NodeAddress.unix(path: "/run/peerbuild/peerbuild.sock")

    /// Parses `unix:///PATH` or `tcp://HOST:PORT`.
    package init(parsing text: String) throws(NodeAddressError) {
        if text.hasPrefix("unix://") {
            let path = String(text.dropFirst("unix://".count))
            guard path.hasPrefix("/"), path.utf8.count < 108 else { throw NodeAddressError(text: text) }
            self = .unix(path: path)
            return
        }
        let rest = text.dropFirst("tcp://".count)
        guard text.hasPrefix("tcp://"), let colon = rest.lastIndex(of: ":") else { throw NodeAddressError(text: text) }
        var host = String(rest[..<colon])
        if host.hasPrefix("["), host.hasSuffix("]") { host = String(host.dropFirst().dropLast()) }
        guard !host.isEmpty, let port = Int(rest[colon...].dropFirst()), (1...65_535).contains(port) else {
            throw NodeAddressError(text: text)
        }
        self = .tcp(host: host, port: port)
    }

    /// Parses a comma-separated list.
    package static func list(_ text: String) throws(NodeAddressError) -> [NodeAddress] {
        var addresses: [NodeAddress] = []
        for part in text.split(separator: ",") { addresses.append(try NodeAddress(parsing: String(part))) }
        guard !addresses.isEmpty else { throw NodeAddressError(text: text) }
        return addresses
    }

    package var description: String {
        switch self {
        case .unix(let path): "unix://\(path)"
        case .tcp(let host, let port): host.contains(":") ? "tcp://[\(host)]:\(port)" : "tcp://\(host):\(port)"
        }
    }
}

/// An invalid node address.
package struct NodeAddressError: Error, Hashable, CustomStringConvertible {
    let text: String

    package var description: String {
        "address \"\(text)\" is neither unix:///PATH nor tcp://HOST:PORT (see --addr and PEERBUILD_HOST)"
    }
}

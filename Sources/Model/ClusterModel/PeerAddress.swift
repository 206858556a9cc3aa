internal import IPAddresses

/// The network address of a node: an IP address and a port, for both UDP and TCP.
package struct PeerAddress: Hashable, Sendable, Comparable, Codable {
    /// An IPv4 or IPv6 address in text form without brackets; never a DNS name once it is on the wire.
    package var host: String
    package var port: UInt16

    package init(host: String, port: UInt16) {
        self.host = host
        self.port = port
    }

    /// Parses `host:port` or `[v6]:port`.
    ///
    /// Returns nil if a part is missing or the port is invalid.
    package init?(_ text: String) {
        guard let colon = text.lastIndex(of: ":"), let port = UInt16(text[text.index(after: colon)...]) else {
            return nil
        }
        var host = text[..<colon]
        if host.hasPrefix("["), host.hasSuffix("]") {
            host = host.dropFirst().dropLast()
        } else if host.contains(":") {
            return nil
        }
        guard !host.isEmpty else { return nil }
        self.host = String(host)
        self.port = port
    }

    /// Parses gRPC's name of a caller, such as `ipv4:127.0.0.1:50000`; nil for `unix`.
    package init?(peerName: String) {
        let parts: [Substring] = peerName.split(separator: ":", omittingEmptySubsequences: false)
        guard parts.count >= 3, let port = UInt16(parts[parts.count - 1]) else { return nil }
        self.init(host: parts.dropFirst().dropLast().joined(separator: ":").filter { !"[]".contains($0) }, port: port)
    }

    /// Whether only this machine can reach the address.
    package var isLoopback: Bool { host == "localhost" || IPAddress(anySpelling: host)?.isLoopback == true }

    package static func < (left: PeerAddress, right: PeerAddress) -> Bool {
        (left.host, left.port) < (right.host, right.port)
    }
}

extension PeerAddress: CustomStringConvertible {
    package var description: String { host.utf8.contains(UInt8(ascii: ":")) ? "[\(host)]:\(port)" : "\(host):\(port)" }
}

internal import CUV
internal import Glibc
internal import IPAddresses

/// An IPv4 or IPv6 address in text form and a port.
package struct SocketAddress: Hashable, Sendable, CustomStringConvertible {
    /// Without brackets; an IPv4 address that arrived on an IPv6 socket is written as IPv4.
    package var host: String
    package var port: UInt16

    package init(host: String, port: UInt16) {
        self.host = host
        self.port = port
    }

    package var description: String { isIPv6 ? "[\(host)]:\(port)" : "\(host):\(port)" }

    package var isIPv6: Bool { host.utf8.contains(UInt8(ascii: ":")) }

    /// Converts a `sockaddr`; fails for families other than IPv4 and IPv6.
    init?(_ address: UnsafePointer<sockaddr>) {
        guard let parsed = IPAddress.parse(socketAddress: address) else { return nil }
        self.init(host: parsed.address.text, port: parsed.port)
    }

    /// Formats a binary address; fails if it has no text form.
    package init?(_ address: KernelAddress) {
        guard let text = address.withKernelForm(mapped: false, { SocketAddress($0) }) else { return nil }
        self = text
    }

    /// Calls `body` with a `sockaddr`.
    func withKernelForm<Result>(_ body: (UnsafePointer<sockaddr>) -> Result) throws(UVError) -> Result {
        if isIPv6 {
            var v6 = sockaddr_in6()
            try UVError.check(uv_ip6_addr(host, Int32(port), &v6), "uv_ip6_addr", description)
            return withUnsafeBytes(of: &v6) { Self.rebound($0, body) }
        }
        var v4 = sockaddr_in()
        try UVError.check(uv_ip4_addr(host, Int32(port), &v4), "uv_ip4_addr", description)
        return withUnsafeBytes(of: &v4) { Self.rebound($0, body) }
    }

    static func rebound<Result>(
        _ bytes: UnsafeRawBufferPointer, _ body: (UnsafePointer<sockaddr>) -> Result
    ) -> Result {
        guard let start = bytes.baseAddress else { preconditionFailure("a socket address has no bytes") }
        return body(start.assumingMemoryBound(to: sockaddr.self))
    }
}

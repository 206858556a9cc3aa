internal import GoFormats
internal import IPAddresses

/// The names under which clients reach a node.
package enum CertificateHost {
    private static let bytesMax: Int = 253

    /// Returns why a text cannot be in a server's certificate; nil if it can.
    @Sendable package static func problem(with host: String) -> String? {
        let labels: [Substring] = host.dropFirst(host.hasPrefix("*.") ? 2 : 0).split(
            separator: ".", omittingEmptySubsequences: false)
        let isName: Bool =
            host.utf8.count <= bytesMax && labels.allSatisfy { !$0.isEmpty && $0.isAlphanumeric(or: "-_") }
        if isName || IPAddress(host) != nil { return nil }
        return "\"\(host)\" is not a DNS name or an IP address; omit any scheme and port"
    }
}

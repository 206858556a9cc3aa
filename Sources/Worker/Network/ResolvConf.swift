internal import Files
internal import Glibc
internal import IPAddresses
internal import OCI

/// Edits the contents of `/etc/resolv.conf` for steps (resolv.conf(5)).
package struct ResolvConf: Sendable {
    private static let path = "/etc/resolv.conf"

    let text: String

    package init(_ text: String) { self.text = text }

    /// The file of this machine.
    package static var ofHost: ResolvConf { ResolvConf(FileDescriptor.text(at: path) ?? "") }

    package var nameServers: [String] { text.lines.compactMap(Self.nameServer) }

    /// The domains of the last `search` or `domain` line.
    var searchDomains: [String] {
        let lines = text.lines.map { $0.split(whereSeparator: \.isWhitespace) }
        return lines.last { $0.first == "search" || $0.first == "domain" }?.dropFirst().map(String.init) ?? []
    }

    /// Returns the file with its name servers, search domains and options replaced by those of `settings`.
    package func overridden(by settings: DNSSettings) -> ResolvConf {
        guard settings != DNSSettings() else { return self }
        var lines = text.split(whereSeparator: \.isNewline).map(String.init)
        func replace(_ keywords: [Substring], with values: [String]) {
            guard values.contains(where: { !$0.isEmpty }) else { return }
            lines.removeAll { keywords.contains($0.split(whereSeparator: \.isWhitespace).first ?? "") }
            lines += values.map { "\(keywords[0]) \($0)" }
        }
        replace(["nameserver"], with: settings.nameServers)
        replace(["search", "domain"], with: [settings.searchDomains.joined(separator: " ")])
        replace(["options"], with: [settings.options.joined(separator: " ")])
        return ResolvConf(lines.joined(separator: "\n") + "\n")
    }

    /// Returns the text with each host-local server replaced; a nil replacement removes the server.
    package func replacingLocalServers(_ replace: (String) throws -> String?) rethrows -> String {
        try text.lines.compactMap { line in
            guard let server = Self.nameServer(line), Self.isLocal(server) else { return String(line) }
            return try replace(server).map { "nameserver \($0)" }
        }.joined(separator: "\n")
    }

    private static func nameServer(_ line: Substring) -> String? {
        let words = line.split(whereSeparator: \.isWhitespace)
        return words.count > 1 && words[0] == "nameserver" ? String(words[1]) : nil
    }

    /// Returns whether a server has a loopback, unspecified or link-local IPv6 address.
    private static func isLocal(_ server: String) -> Bool {
        guard let address = IPAddress(anySpelling: String(server.prefix { $0 != "%" })) else { return false }
        return address.isLoopback || address.isUnspecified || (address.isLinkLocal && !address.isIPv4)
    }
}

/// Overrides for the host's `/etc/resolv.conf` in steps (`[dns]`); an empty list keeps the host's value.
package struct DNSSettings: Sendable, Hashable {
    /// IP addresses.
    package var nameServers: [String] = []
    /// Domains that are appended to short names.
    package var searchDomains: [String] = []
    /// Resolver options, such as `ndots:2`.
    package var options: [String] = []

    package init() {}

    /// The name servers that are not IP addresses; an IPv6 address may have a zone.
    package var invalidNameServers: [String] {
        nameServers.filter { IPAddress($0.contains(":") ? String($0.prefix { $0 != "%" }) : $0) == nil }
    }
}

internal import IPAddresses

/// `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, with the meaning that they have for Go programs such as BuildKit.
///
/// libcurl's own rules differ: it ignores `HTTP_PROXY`, and knows neither `*.domain` nor ports in `NO_PROXY`.
package struct ProxySettings: Sendable {
    private enum Exclusion {
        case all
        case network(IPNetwork)
        /// `suffix` starts with a dot.
        case domain(suffix: String, includesApex: Bool)
    }

    private let proxies: [String: String]
    private let exclusions: [(hosts: Exclusion, port: String?)]

    /// Reads the variables; the upper-case name has precedence.
    package init(environment: [String: String]) {
        func value(_ name: String) -> String? {
            [environment[name], environment[name.lowercased()]].compactMap(\.self).first { !$0.isEmpty }
        }
        proxies = ["http": value("HTTP_PROXY"), "https": value("HTTPS_PROXY")].compactMapValues { $0.map(Self.proxy) }
        let entries = "localhost,127.0.0.0/8,::1," + (value("NO_PROXY") ?? "")
        exclusions = entries.lowercased().split(separator: ",").compactMap { entry in
            let words = entry.split(whereSeparator: \.isWhitespace)
            return words.count == 1 ? Self.exclusion(words[0]) : nil
        }
    }

    /// The URL of the proxy for a request; nil for a direct connection.
    package func proxy(for address: HTTPAddress) -> String? { excludes(address) ? nil : proxies[address.scheme] }

    /// Whether `NO_PROXY` matches the address, or it is a loopback address.
    package func excludes(_ address: HTTPAddress) -> Bool {
        let ip = IPAddress(urlHost: address.host[...])
        return exclusions.contains { hosts, port in
            guard port == nil || port == address.effectivePort else { return false }
            switch hosts {
            case .all: return true
            case .network(let network): return ip.map(network.contains) == true
            case .domain(let suffix, let includesApex):
                return ip == nil && (address.host.hasSuffix(suffix) || includesApex && "." + address.host == suffix)
            }
        }
    }

    /// The proxy as libcurl needs it: Go assumes `http://`, and lets a SOCKS proxy resolve names.
    private static func proxy(_ text: String) -> String {
        if text.hasPrefix("socks5://") { return "socks5h" + text.dropFirst("socks5".count) }
        return text.firstRange(of: "://") == nil ? "http://" + text : text
    }

    private static func exclusion(_ entry: Substring) -> (hosts: Exclusion, port: String?)? {
        guard entry != "*" else { return (.all, nil) }
        if entry.contains("/") { return IPNetwork(String(entry)).map { (.network($0), nil) } }
        var host = entry
        var port: String?
        if IPAddress(urlHost: entry) == nil, let colon = entry.lastIndex(of: ":") {
            host = entry[..<colon]
            port = entry.last == ":" ? nil : String(entry[colon...].dropFirst())
        }
        if let ip = IPAddress(urlHost: host) { return (.network(IPNetwork(ip)), port) }
        if host.hasPrefix("*.") { host = host.dropFirst() }
        guard let first = host.first else { return nil }
        return (.domain(suffix: first == "." ? String(host) : "." + host, includesApex: first != "."), port)
    }
}

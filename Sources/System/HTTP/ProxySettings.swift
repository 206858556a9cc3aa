internal import Glibc

/// `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, with the meaning that they have for Go programs such as BuildKit.
///
/// libcurl's own rules differ: it ignores `HTTP_PROXY`, and knows neither `*.domain` nor ports in `NO_PROXY`.
package struct ProxySettings: Sendable {
    private enum Exclusion {
        case all
        case network(address: [UInt8], prefixLength: Int)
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
        let ip = Self.ipAddress(address.host[...])
        return exclusions.contains { hosts, port in
            guard port == nil || port == address.effectivePort else { return false }
            switch hosts {
            case .all: return true
            case .network(let network, let length):
                guard let ip, ip.count == network.count else { return false }
                return (0..<length).allSatisfy { (ip[$0 / 8] ^ network[$0 / 8]) & (0x80 >> UInt8($0 % 8)) == 0 }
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
        if let slash = entry.firstIndex(of: "/") {
            guard let ip = ipAddress(entry[..<slash]), let length = Int(entry[slash...].dropFirst()),
                (0...ip.count * 8).contains(length)
            else { return nil }
            return (.network(address: ip, prefixLength: length), nil)
        }
        var host = entry
        var port: String?
        if ipAddress(entry) == nil, let colon = entry.lastIndex(of: ":") {
            host = entry[..<colon]
            port = entry.last == ":" ? nil : String(entry[colon...].dropFirst())
        }
        if let ip = ipAddress(host) { return (.network(address: ip, prefixLength: ip.count * 8), port) }
        if host.hasPrefix("*.") { host = host.dropFirst() }
        guard let first = host.first else { return nil }
        return (.domain(suffix: first == "." ? String(host) : "." + host, includesApex: first != "."), port)
    }

    /// The 4 or 16 bytes of an IP address, which may be in brackets.
    private static func ipAddress(_ text: Substring) -> [UInt8]? {
        let text = String(text.first == "[" && text.last == "]" ? text.dropFirst().dropLast() : text)
        var bytes = [UInt8](repeating: 0, count: 16)
        if inet_pton(AF_INET, text, &bytes) == 1 { return Array(bytes.prefix(4)) }
        return inet_pton(AF_INET6, text, &bytes) == 1 ? bytes : nil
    }
}

package import IPAddresses

/// An entry of an allow or deny list: a host name, `*.DOMAIN`, `*`, an IP address or a CIDR range.
package enum HostPattern: Sendable, Hashable {
    case any
    case name(String)
    /// The suffix starts with a dot, so the domain itself does not match.
    case subdomains(suffix: String)
    case range(IPNetwork)

    package init?(_ text: String) {
        if text == "*" {
            self = .any
        } else if let network = IPNetwork(text) {
            self = .range(network)
        } else if IPAddress(anySpelling: text) != nil {
            // As a name it would match nothing, because a resolver takes it for an address.
            return nil
        } else if let name = Self.canonical(name: text.hasPrefix("*.") ? String(text.dropFirst(2)) : text) {
            // No top-level domain is a number, so this is a mistyped address.
            guard name.split(separator: ".").last?.allSatisfy(\.isNumber) == false else { return nil }
            self = text.hasPrefix("*.") ? .subdomains(suffix: "." + name) : .name(name)
        } else {
            return nil
        }
    }

    /// Returns a DNS name in lower case and without a final dot; nil unless it is a valid ASCII name.
    package static func canonical(name: String) -> String? {
        let bare = name.hasSuffix(".") ? name.dropLast() : name[...]
        let isValid = bare.split(separator: ".", omittingEmptySubsequences: false).allSatisfy { label in
            !label.isEmpty && label.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-_".contains($0)) }
        }
        return isValid && bare.count <= 253 ? bare.lowercased() : nil
    }

    fileprivate var isRange: Bool { if case .range = self { true } else { false } }

    fileprivate func matches(_ name: String?, _ address: IPAddress?) -> Bool {
        switch self {
        case .any: true
        case .name(let own): name == own
        case .subdomains(let suffix): name?.hasSuffix(suffix) == true
        case .range(let network): address.map(network.contains) == true
        }
    }
}

/// The allow and deny lists that apply to a build; a destination must pass every pair of them.
package struct EgressLists: Sendable, Hashable {
    /// What is known about the address of a host.
    package enum Resolution: Sendable {
        /// The name is about to be resolved, and each address will be checked.
        case pending
        /// A proxy resolves the name.
        case unknown
        case resolved(IPAddress)
    }

    private struct Pair: Sendable, Hashable {
        var allow: [HostPattern]?
        var deny: [HostPattern]
    }

    private var pairs: [Pair] = []

    package init() {}

    package var isEmpty: Bool { pairs.isEmpty }

    /// Adds a pair of lists, where a nil `allow` allows everything that is not denied.
    ///
    /// An entry that this version cannot parse allows nothing, or denies everything.
    package mutating func add(allow: [String]?, deny: [String]) {
        pairs.append(Pair(allow: allow?.compactMap(HostPattern.init), deny: deny.map { HostPattern($0) ?? .any }))
    }

    /// Whether a deny list has the name, which is in the form of `HostPattern.canonical`.
    package func denies(name: String) -> Bool { pairs.contains { $0.deny.contains { $0.matches(name, nil) } } }

    /// Returns why the host of a URL is blocked, worded to follow "is blocked: "; nil if it is allowed.
    package func refusal(ofHost host: String, _ resolution: Resolution) -> String? {
        guard !isEmpty else { return nil }
        var address = IPAddress(anySpelling: host)
        let name = address == nil ? HostPattern.canonical(name: host) : nil
        guard name != nil || address != nil else { return "it is not an ASCII host name; use its xn-- form" }
        if case .resolved(let resolved) = resolution { address = resolved }
        let isPending = if case .pending = resolution { address == nil } else { false }
        if pairs.contains(where: { $0.deny.contains { $0.matches(name, address) } }) {
            return "it is in egress-deny of the build's scope"
        }
        let isAllowed = pairs.allSatisfy { pair in
            pair.allow?.contains { $0.matches(name, address) || (isPending && $0.isRange) } ?? true
        }
        return isAllowed ? nil : "it is not in egress-allow of the build's scope; an administrator can add it"
    }
}

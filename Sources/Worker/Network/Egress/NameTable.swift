internal import DNS
internal import HTTP
internal import IPAddresses

/// Decides which DNS queries of a `FilteredNetwork` reach the name servers, and remembers the names of addresses.
///
/// The address of a connection then tells which name the program asked for, whatever protocol it speaks. A name that
/// the lists block does not exist, and never leaves the node: a query could carry data to the domain's owner.
struct NameTable: Sendable {
    /// A name that a program has resolved.
    struct Host: Sendable, Hashable {
        var name: String
        /// The name that the lists judge: `name`, its form without a search domain, or the name that points to it.
        var listed: String
    }

    enum Action: Equatable {
        /// Send this response, and log the text.
        case respond([UInt8], report: String?)
        /// Ask the name servers; with a host, pass their answer to `record`.
        case forward(Host?)
    }

    /// The bound of each table; 198.19.0.0/16 has this many placeholders.
    private static let entriesMax = 65_000
    private static let hostsPerAddressMax = 16
    private static let heldReportsMax = 100

    private let lists: EgressLists
    private let searchDomains: [String]
    private let proxies: ProxySettings
    /// The latest one first.
    private var hosts: [IPAddress: [Host]] = [:]
    private var placeholders: [String: [UInt8]] = [:]
    /// The listed name for each target of an allowed host's records.
    private var aliases: [String: String] = [:]
    /// Blocked names below a search domain, which a resolver may have tried on its way to another name.
    private var heldReports: [(name: String, text: String)] = []
    /// The names that were asked for as they are, or allowed with a search domain.
    private var settled: Set<String> = []

    init(_ lists: EgressLists, searchDomains: [String], proxies: ProxySettings) {
        self.lists = lists
        self.searchDomains = searchDomains.compactMap { HostPattern.canonical(name: $0) }
        self.proxies = proxies
    }

    mutating func action(for query: DNSQuery) -> Action {
        let name = query.name
        guard query.asksForAddress, !name.isEmpty else { return otherAction(for: query) }
        let short = shortForms(of: name)
        // With a range in the lists, only the address can tell.
        let isUndecided = denial(of: name) == nil && lists.refusal(ofHost: name, .pending) == nil
        let listed = listedName(of: name) ?? (isUndecided ? name : nil)
        if settled.count < Self.entriesMax { settled.formUnion([name] + (listed == nil ? [] : short)) }
        guard let listed else {
            let reason = denial(of: name) ?? lists.refusal(ofHost: name, .pending) ?? ""
            let text = "the connection to \(name) is blocked: \(reason)"
            if !short.isEmpty, heldReports.count < Self.heldReportsMax,
                !heldReports.contains(where: { $0.name == name })
            {
                heldReports.append((name, text))
            }
            return .respond(query.response(.noSuchName), report: short.isEmpty ? text : nil)
        }
        let host = Host(name: name, listed: listed)
        // Behind a proxy, the name servers often know only internal names.
        guard short.isEmpty, name.contains("."), isProxied(host, port: 80) || isProxied(host, port: 443) else {
            return .forward(host)
        }
        return .respond(query.kind == .a ? placeholder(for: host, query) : query.response(.success), report: nil)
    }

    /// Decides on a query that prepares no connection by itself, and so is never reported.
    private func otherAction(for query: DNSQuery) -> Action {
        let blocked = Action.respond(query.response(.noSuchName), report: nil)
        guard !query.name.isEmpty, denial(of: query.name) == nil else { return blocked }
        if let address = Self.address(ofReverseName: query.name) {
            let isAllowed = lists.refusal(ofHost: host(at: address)?.listed ?? "\(address)", .resolved(address)) == nil
            return isAllowed ? .forward(nil) : blocked
        }
        // `_service._protocol.HOST` describes HOST (RFC 8552).
        let owner = query.name.split(separator: ".").drop { $0.hasPrefix("_") }.joined(separator: ".")
        guard let listed = listedName(of: query.name) ?? listedName(of: owner) else { return blocked }
        // apt connects to these targets instead of the host. Those of other services may belong to third parties.
        let isWebService = query.kind == .srv && ["_http._tcp." + owner, "_https._tcp." + owner].contains(query.name)
        return .forward(isWebService || query.kind == .cname ? Host(name: owner, listed: listed) : nil)
    }

    /// Lets connections to the answer's addresses, and lookups of its targets, count as those of `host`.
    mutating func record(_ answer: DNSQuery.Answer, of host: Host) {
        for address in answer.addresses { add(host, at: address) }
        guard lists.refusal(ofHost: host.listed, .unknown) == nil else { return }
        for target in answer.targets where aliases.count < Self.entriesMax { aliases[target] = host.listed }
    }

    /// Returns a response with an address in 198.19.0.0/16 (RFC 2544) that stands for the host.
    mutating func placeholder(for host: Host, _ query: DNSQuery) -> [UInt8] {
        let number = placeholders.count + 1
        guard number <= Self.entriesMax else { return query.response(.serverFailure) }
        let address = placeholders[host.name] ?? [198, 19, UInt8(number >> 8), UInt8(number & 0xff)]
        placeholders[host.name] = address
        add(host, at: IPAddress(bytes: address))
        return query.response(.success, address: address)
    }

    /// Returns the latest name that has resolved to an address, preferring one that the lists allow there.
    func host(at address: IPAddress) -> Host? {
        let known = hosts[address] ?? []
        return known.first { lists.refusal(ofHost: $0.listed, .resolved(address)) == nil } ?? known.first
    }

    func isPlaceholder(_ address: IPAddress, of host: Host) -> Bool {
        placeholders[host.name].map(IPAddress.init(bytes:)) == address
    }

    /// Whether the node's proxy makes the connections to this port of a host; `NO_PROXY` may have any of its names.
    func isProxied(_ host: Host, port: UInt16) -> Bool {
        guard let scheme = [80: "http", 443: "https"][port] else { return false }
        return ([host.name, host.listed] + shortForms(of: host.name)).allSatisfy { name in
            HTTPAddress("\(scheme)://\(name)").flatMap(proxies.proxy(for:)) != nil
        }
    }

    /// Returns the reports of the blocked names below search domains that no other lookup has made obsolete.
    mutating func takeHeldReports() -> [String] {
        exchange(&heldReports, with: []).filter { settled.isDisjoint(with: shortForms(of: $0.name)) }.map { $0.text }
    }

    private mutating func add(_ host: Host, at address: IPAddress) {
        guard hosts[address] != nil || hosts.count < Self.entriesMax else { return }
        let others = (hosts[address] ?? []).filter { $0 != host }
        hosts[address] = [host] + others.prefix(Self.hostsPerAddressMax - 1)
    }

    /// Returns the names from which a resolver makes `name` by appending a search domain.
    private func shortForms(of name: String) -> [String] {
        searchDomains.filter { name.hasSuffix("." + $0) }.map { String(name.dropLast($0.count + 1)) }
    }

    /// Returns why a deny list blocks a name or one of its short forms.
    private func denial(of name: String) -> String? {
        ([name] + shortForms(of: name)).first(where: lists.denies).flatMap { lists.refusal(ofHost: $0, .pending) }
    }

    /// Returns the name by which the lists allow `name`, whatever its address is.
    private func listedName(of name: String) -> String? {
        guard denial(of: name) == nil else { return nil }
        let forms = [name] + shortForms(of: name)
        return forms.first { lists.refusal(ofHost: $0, .unknown) == nil } ?? forms.compactMap { aliases[$0] }.first
    }

    /// Parses the name of a PTR query (RFC 1035 §3.5, RFC 3596 §2.5).
    private static func address(ofReverseName name: String) -> IPAddress? {
        let labels = Array(name.split(separator: ".").dropLast(2).reversed())
        if name.hasSuffix(".in-addr.arpa"), labels.count == 4 {
            let bytes = labels.compactMap { UInt8($0) }
            return bytes.count == 4 ? IPAddress(bytes: bytes) : nil
        }
        guard name.hasSuffix(".ip6.arpa"), labels.count == 32, labels.allSatisfy({ $0.count == 1 }) else { return nil }
        let bytes = stride(from: 0, to: 32, by: 2).compactMap { UInt8(labels[$0] + labels[$0 + 1], radix: 16) }
        return bytes.count == 16 ? IPAddress(bytes: bytes) : nil
    }
}

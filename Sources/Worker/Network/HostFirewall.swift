internal import Files
internal import Glibc

/// Lets the packets of steps through the forwarding policy of Docker, ufw and firewalld.
///
/// In netfilter, an `accept` in the node's own table does not override a `drop` in another one, so the rules have to be in
/// the firewall's chain. With iptables they go to its end, so that rules of the machine's operator still apply.
/// They name only the node's interface. The steps' router behind it refuses incoming connections and isolates the steps.
struct HostFirewall: Sendable {
    /// The node's end of the link to the steps' router.
    let interface: String
    let nft: NetworkTool

    /// The chains in which iptables-nft keeps the policy of Docker and ufw.
    private static let iptablesChains = ["ip filter FORWARD", "ip6 filter FORWARD"]
    private static let firewalldChain = "inet firewalld filter_FORWARD"
    /// Each legacy program, with the file that lists the tables in use.
    private static let legacyPrograms = [("iptables", "ip_tables_names"), ("ip6tables", "ip6_tables_names")]

    /// Adds the rules that are missing.
    ///
    /// Failures are ignored, because the probe reports their effect.
    ///
    /// - Returns: the names of the chains or zones that were changed.
    func allow() -> [String] {
        var changed: [String] = []
        for (chain, rules) in chains() {
            let missing = ["iifname", "oifname"].filter { match in
                !rules.contains { $0.starts(with: [match, "\"\(interface)\""]) }
            }
            guard !missing.isEmpty else { continue }
            var command = "add rule \(chain)"
            if chain == Self.firewalldChain {
                guard firewalld("query") == nil else { continue }
                if firewalld("add") != nil {
                    changed.append("firewalld's zone trusted")
                    continue
                }
                // A node in a container has no firewall-cmd. The zones reject, so the rules go before the jump to them.
                guard let handle = rules.first(where: { $0.first == "jump" })?.last else { continue }
                command = "insert rule \(chain) position \(handle)"
            } else if !rules.contains(where: { $0.contains("drop;") }) {
                continue
            }
            // iptables refuses a table with expressions that it does not know, such as `ct state`.
            let lines = missing.map { "\(command) \($0) \"\(interface)\" counter accept" }
            if (try? nft.run(lines)) != nil { changed.append(chain) }
        }
        for (program, rules) in legacyChains() where rules.contains(["-P", "FORWARD", "DROP"]) {
            let missing = ["-i", "-o"].map { ["-A", "FORWARD", $0, interface, "-j", "ACCEPT"] }
                .filter { !rules.contains($0) }
            if missing.count(where: { run(program, ["-w", "5"] + $0) != nil }) > 0 {
                changed.append("\(program) FORWARD")
            }
        }
        return changed
    }

    /// Removes the rules for interfaces that no longer exist: this node's, and those of nodes that were killed.
    func removeOrphanedRules() {
        func isOrphan(_ name: String) -> Bool { RouterScripts.isOwn(interface: name) && if_nametoindex(name) == 0 }
        for (chain, rules) in chains() {
            if chain == Self.firewalldChain { _ = firewalld("remove") }
            for rule in rules
            where rule.count > 2 && ["iifname", "oifname"].contains(rule[0]) && rule[2] == "counter"
                && rule.contains("accept") && isOrphan(rule[1].filter { $0 != "\"" })
            {
                _ = try? nft.run(["delete rule \(chain) handle \(rule[rule.count - 1])"])
            }
        }
        for (program, rules) in legacyChains() {
            for rule in rules where rule.count == 6 && rule[5] == "ACCEPT" && isOrphan(rule[3]) {
                _ = run(program, ["-w", "5", "-D"] + rule.dropFirst())
            }
        }
    }

    /// The known forwarding chains that exist in nftables, with the words of each line; a rule ends with its handle.
    private func chains() -> [(name: String, rules: [[String]])] {
        let tables = Self.words(try? nft.run(["list tables"])).map { $0.dropFirst().joined(separator: " ") }
        return (Self.iptablesChains + [Self.firewalldChain])
            .filter { chain in tables.contains { chain.hasPrefix($0 + " ") } }
            .map { ($0, Self.words(run("nft", ["--handle", "list chain \($0)"]))) }
    }

    /// The forwarding chains of iptables-legacy, if it is in use; listing a table would create it.
    private func legacyChains() -> [(program: String, rules: [[String]])] {
        Self.legacyPrograms.filter { Self.words(FileDescriptor.text(at: "/proc/net/" + $0.1)).contains(["filter"]) }
            .map { name, _ in
                let program = NetworkTool.find(name + "-legacy") == nil ? name : name + "-legacy"
                return (program, Self.words(run(program, ["-w", "5", "-S", "FORWARD"])))
            }
    }

    /// Queries or changes the interface's zone, until firewalld restarts; nil for a failure or a negative answer.
    private func firewalld(_ action: String) -> String? {
        run("firewall-cmd", ["--zone=trusted", "--\(action)-interface=\(interface)"])
    }

    private func run(_ program: String, _ arguments: [String]) -> String? {
        try? NetworkTool(program, options: arguments, directory: nft.directory)?.run([])
    }

    private static func words(_ text: String?) -> [[String]] {
        (text ?? "").split(separator: "\n").map { $0.split(whereSeparator: \.isWhitespace).map(String.init) }
    }
}

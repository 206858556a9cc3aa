/// What a node's own flags, variables and file say about the settings that must be equal in its cluster.
package struct LocalSettings: Sendable, Hashable, Codable {
    /// A hash of the value of each key that does not have its default.
    package var values: [String: String]
    /// The sections that do not matter at this node, such as the login rules without the CA's key.
    package var exempt: [String]

    package init(values: [String: String] = [:], exempt: [String] = []) {
        self.values = values
        self.exempt = exempt
    }

    /// Whether a key is one of the sections, or lies in one.
    package static func isKey(_ key: String, in sections: some Sequence<String>) -> Bool {
        sections.contains { key == $0 || key.utf8.starts(with: ($0 + ".").utf8) }
    }

    /// Returns those sections of the cluster's document that replace a value of the node.
    package func replaced(by sections: Set<String>) -> [String] {
        sections.filter { section in values.keys.contains { Self.isKey($0, in: [section]) } }.sorted()
    }

    /// Returns, for each node, the keys in which it differs from most others.
    ///
    /// The `sections` of the cluster's document are equal everywhere. Of two groups of one size, the one that lacks a key
    /// is the one that differs.
    package static func differences(among nodes: [LocalSettings], except sections: Set<String>) -> [[String]] {
        var found: [[String]] = nodes.map { _ in [] }
        guard nodes.contains(where: { $0.values != nodes[0].values }) else { return found }
        for key in Set(nodes.flatMap(\.values.keys)).sorted() where !isKey(key, in: sections) {
            let compared: [Int] = nodes.indices.filter { !isKey(key, in: nodes[$0].exempt) }
            let groups: [String: [Int]] = Dictionary(grouping: compared) { nodes[$0].values[key] ?? "" }
            let usual: String? = groups.max { ($0.value.count, $0.key) < ($1.value.count, $1.key) }?.key
            for index in groups.filter({ $0.key != usual }).values.joined() { found[index].append(key) }
        }
        return found
    }

    /// Returns the keys without the names of scopes, which other teams must not see.
    package static func redacted(_ keys: [String]) -> [String] {
        let shown: [String] = keys.map { key in
            key.hasPrefix("scope.") ? "scope.*." + (key.split(separator: ".").last ?? "") : key
        }
        return Set(shown).sorted()
    }
}

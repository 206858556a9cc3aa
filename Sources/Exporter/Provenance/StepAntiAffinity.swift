internal import OCI

/// The nodes that ran the commands of an earlier build, which a replay should avoid.
///
/// Steps are identified by command, because pinning a source changes the digests of all steps after it.
package struct StepAntiAffinity: Sendable, Hashable {
    /// The maximum number of commands in one request.
    static let commandsMax = 10_000
    /// The prefix of the frontend options; a node's name follows, and the value lists its command hashes.
    static let optionPrefix = "peerbuild.elsewhere:"
    private static let hashDigits = 16

    /// Node names by command hash.
    private var nodes: [String: Set<String>] = [:]

    /// Creates an empty set, which lets any node run any step.
    package init() {}

    /// Parses the frontend options of a request.
    package init(options: [String: String]) {
        for (key, hashes) in options where key.hasPrefix(Self.optionPrefix) {
            for hash in hashes.split(separator: ",").prefix(Self.commandsMax) {
                add(String(hash), String(key.dropFirst(Self.optionPrefix.count)))
            }
        }
    }

    /// Records that a node ran a command.
    ///
    /// Commands beyond the limit are dropped and may run anywhere.
    package mutating func add(command: [String], node: String) { add(Self.hash(of: command), node) }

    private mutating func add(_ hash: String, _ node: String) {
        guard nodes[hash] != nil || nodes.count < Self.commandsMax else { return }
        nodes[hash, default: []].insert(node)
    }

    /// Returns the names of the nodes that ran a command.
    package func nodes(of command: [String]) -> Set<String> {
        nodes.isEmpty ? [] : nodes[Self.hash(of: command)] ?? []
    }

    /// The set as frontend options.
    package var options: [String: String] {
        var hashes: [String: [String]] = [:]
        for (hash, names) in nodes { for name in names { hashes[Self.optionPrefix + name, default: []].append(hash) } }
        return hashes.mapValues { $0.sorted().joined(separator: ",") }
    }

    private static func hash(of command: [String]) -> String {
        String(Digest.of(command.joined(separator: "\0").utf8).hex.prefix(hashDigits))
    }
}

internal import OCI

/// Where commands of an earlier build ran, as the request of a build says that shall run them at other nodes.
///
/// Steps are known by their command alone: their digests change with each source that is pinned before them.
package struct StepAntiAffinity: Sendable, Hashable {
    /// Most commands that one request names.
    static let commandsMax = 10_000
    /// Frontend options of this name, with a node's name behind it, list its commands.
    static let optionPrefix = "peerbuild.elsewhere:"
    private static let hashDigits = 16

    /// Names of nodes by the marks of commands.
    private var nodes: [String: Set<String>] = [:]

    /// No places: every node may run everything.
    package init() {}

    /// Reads the places from a request's options.
    package init(options: [String: String]) {
        for (key, hashes) in options where key.hasPrefix(Self.optionPrefix) {
            for hash in hashes.split(separator: ",").prefix(Self.commandsMax) {
                add(String(hash), String(key.dropFirst(Self.optionPrefix.count)))
            }
        }
    }

    /// Notes that a node ran a command; what is too much is left out, and may run anywhere.
    package mutating func add(command: [String], node: String) { add(Self.hash(of: command), node) }

    private mutating func add(_ hash: String, _ node: String) {
        guard nodes[hash] != nil || nodes.count < Self.commandsMax else { return }
        nodes[hash, default: []].insert(node)
    }

    /// The names of the nodes that ran a command.
    package func nodes(of command: [String]) -> Set<String> {
        nodes.isEmpty ? [] : nodes[Self.hash(of: command)] ?? []
    }

    /// The places as options of a request.
    package var options: [String: String] {
        var hashes: [String: [String]] = [:]
        for (hash, names) in nodes { for name in names { hashes[Self.optionPrefix + name, default: []].append(hash) } }
        return hashes.mapValues { $0.sorted().joined(separator: ",") }
    }

    private static func hash(of command: [String]) -> String {
        String(Digest.of(command.joined(separator: "\0").utf8).hex.prefix(hashDigits))
    }
}

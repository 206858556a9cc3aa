internal import Interfaces

/// The `gossip` object of `status --format json`: nested counters, and the seeds, keys and warnings.
struct GossipStatus: Encodable, Hashable {
    /// A counter, or an object of nested counters.
    enum Node: Encodable, Hashable {
        case count(UInt64)
        case level([String: Node])

        func encode(to encoder: any Encoder) throws {
            var container = encoder.singleValueContainer()
            switch self {
            case .count(let count): try container.encode(count)
            case .level(let nodes): try container.encode(nodes)
            }
        }
    }

    struct Seed: Encodable, Hashable {
        var name: String
        var addresses: [String]
        /// Empty if the name resolves.
        var error: String
    }

    var counters: [String: Node] = [:]
    var seeds: [Seed] = []
    var keys: [StatusReport.Key] = []
    var warnings: [String] = []

    init() {}

    init(_ message: Peerbuild_V1_Gossip) {
        for (name, count) in message.counters { Self.put(count, at: name.split(separator: ".")[...], into: &counters) }
        seeds = message.seeds.map { Seed(name: $0.name, addresses: $0.addresses, error: $0.error) }
        keys = message.keys.map(StatusReport.Key.init)
        warnings = message.warnings
    }

    /// Inserts a counter at the path that its dotted name gives.
    static func put(_ count: UInt64, at path: ArraySlice<Substring>, into level: inout [String: Node]) {
        guard let first = path.first.map(String.init) else { return }
        guard path.count > 1 else {
            level[first] = .count(count)
            return
        }
        var inner: [String: Node] = [:]
        if case .level(let known) = level[first] { inner = known }
        put(count, at: path.dropFirst(), into: &inner)
        level[first] = .level(inner)
    }

    /// A dynamic key, which lets the counters be direct members of the object.
    private struct Name: CodingKey {
        let stringValue: String
        var intValue: Int? { nil }

        init(_ text: String) { stringValue = text }
        init?(stringValue: String) { self.stringValue = stringValue }
        init?(intValue: Int) { nil }
    }

    func encode(to encoder: any Encoder) throws {
        var container = encoder.container(keyedBy: Name.self)
        for (name, node) in counters { try container.encode(node, forKey: Name(name)) }
        try container.encode(seeds, forKey: Name("seeds"))
        try container.encode(keys, forKey: Name("keyring"))
        try container.encode(warnings, forKey: Name("warnings"))
    }
}

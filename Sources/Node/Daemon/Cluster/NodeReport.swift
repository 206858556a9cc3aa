internal import Authorization
internal import ClusterModel
internal import ClusterSettings
internal import Foundation

/// What a node tells its cluster about its configuration, because gossip has no room for it; it rarely changes.
struct NodeReport: ReplicatedEntry {
    struct Content: Sendable, Hashable, Codable {
        var settings: LocalSettings = LocalSettings()
        /// Whether the node cannot use the cluster's settings.
        var rejectsSettings: Bool = false
        /// By their descriptions.
        var certificates: [String: CertificateLifetime] = [:]
        /// The addresses of its client API that other machines can use, the preferred one first.
        var clientAddresses: [String] = []
        /// The URLs at which it redeems join tokens.
        var joinURLs: [String] = []
    }

    private struct Stored: Codable {
        let node: PeerID
        let time: Int64
        let content: Content
    }

    let key: PeerID
    /// Unix seconds, or more if the node's previous report had a later time.
    let time: Int64
    let content: Content
    /// JSON.
    let encoded: [UInt8]

    init(of node: PeerID, time: Int64, content: Content) throws {
        try self.init(decoding: Array(JSONEncoder().encode(Stored(node: node, time: time, content: content))))
    }

    init(decoding bytes: [UInt8]) throws {
        let stored: Stored = try JSONDecoder().decode(Stored.self, from: Data(bytes))
        let times: [Int] = stored.content.certificates.values.flatMap { [$0.start, $0.end] } + [Int(stored.time)]
        guard times.allSatisfy({ $0.magnitude < 1 << 48 }) else { throw CodecError.outOfRange(field: "time") }
        key = stored.node
        time = stored.time
        content = stored.content
        encoded = bytes
    }

    func supersedes(_ other: Self) -> Bool {
        time == other.time ? other.encoded.lexicographicallyPrecedes(encoded) : time > other.time
    }
}

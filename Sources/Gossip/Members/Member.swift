package import ClusterModel

/// A node's entry in the member table.
package struct Member: Hashable, Sendable {
    package let id: PeerID
    package internal(set) var bootID: UInt64
    /// Raised only by the member itself, to refute an accusation or to change its metadata.
    package internal(set) var incarnation: UInt32
    package internal(set) var state: State
    package internal(set) var metadata: MemberMetadata
    /// The newest load record received; its `slots` may differ from the advertised ones.
    package internal(set) var load: LoadRecord
    /// The estimated time at which the member wrote that load record; nil before the first.
    package internal(set) var loadAt: MonotonicInstant?
    package internal(set) var cacheSummary = CacheSummary()
    /// The member's reachability, in addition to its state.
    package internal(set) var condition = Condition.well

    package enum Condition: UInt8, Sendable, Hashable {
        case well
        /// Its kernel accepts connections but its process is silent; it gets no new work.
        case stalled
        /// It is reachable only over TCP.
        case udpBlocked
    }

    package enum State: UInt8, Sendable, Hashable {
        case alive, suspect, dead, left
    }

    package var name: String { metadata.name }
    package var address: PeerAddress { metadata.address }
    package var platforms: [String] { metadata.platforms }
    package var labels: [String: String] { metadata.labels }
    package var version: String { metadata.version }
    package var slots: Int { Int(metadata.slots) }
    /// Whether the member is alive or suspect; such a member is still probed and called.
    package var isUp: Bool { state == .alive || state == .suspect }
    /// Whether the member is up, and neither draining nor stalled.
    package var takesWork: Bool { isUp && !load.isDraining && condition != .stalled }

    /// Age of the load record at `now`; nil before the first.
    package func loadAge(at now: MonotonicInstant) -> Duration? { loadAt.map { now - $0 } }
}

extension Member {
    /// Creates a live member without running the protocol, for simulations that model membership.
    package init(id: PeerID, metadata: MemberMetadata, load: LoadRecord) {
        self.init(id: id, bootID: 0, incarnation: 0, state: .alive, metadata: metadata, load: load)
    }

    /// Creates a member of whose load only the advertised slots are known.
    init(_ alive: AliveRecord, state: State = .alive) {
        self.init(
            id: alive.id, bootID: alive.bootID, incarnation: alive.incarnation, state: state, metadata: alive.metadata,
            load: LoadRecord())
        load.slots = alive.metadata.slots
    }
}

/// A member as it is persisted across restarts, for a rejoin when no seed answers.
package struct MemberSnapshot: Hashable, Sendable, Codable {
    package var id: PeerID
    package var name: String
    package var address: PeerAddress

    package init(id: PeerID, name: String, address: PeerAddress) {
        self.id = id
        self.name = name
        self.address = address
    }
}

/// The size of a member's cache and the position of its cache map.
///
/// It is too large for every ping and not urgent. A member piggybacks it on a ping or ack to a peer that lacks the
/// current version, and includes it in each exchange.
package struct CacheSummary: Hashable, Sendable {
    package var cacheKeys: UInt32 = 0
    package var cacheBytes: UInt64 = 0
    /// The position of the member's cache-map digest, from which peers detect a lost final delta.
    package var mapEpoch: UInt32 = 0
    package var mapSequence: UInt32 = 0

    package init() {}

    func encode(into writer: inout ByteWriter) {
        writer.append(cacheKeys)
        writer.append(cacheBytes)
        writer.append(mapEpoch)
        writer.append(mapSequence)
    }

    init(from reader: inout ByteReader) throws(CodecError) {
        cacheKeys = try reader.read()
        cacheBytes = try reader.read()
        mapEpoch = try reader.read()
        mapSequence = try reader.read()
    }
}

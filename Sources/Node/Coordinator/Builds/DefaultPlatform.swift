package import Cluster
package import ClusterModel
package import OCI
internal import Tasks

/// The platform of builds that name none, which is the same at all nodes of a cluster.
///
/// Each new node proposes its own first platform, and the oldest proposal wins. So a node that joins changes no build.
package struct DefaultPlatform: Sendable {
    /// The time for which the first builds of a node wait for the other members' choice.
    private static let catchUpTimeout: Duration = .seconds(6)

    private let map: ReplicatedMap<PlatformChoice>
    private let own: Platform

    /// Opens the map and adds this node's proposal, or the platform that an administrator has `configured`.
    ///
    /// The proposal of a node without former members is replaced if its platform has changed, or if it has seeds: a
    /// machine that has run alone must not impose its platform on the cluster that it joins.
    package init(
        own: Platform, configured: Platform?, selfID: PeerID, hasFormerMembers: Bool, hasSeeds: Bool,
        maps: ReplicatedMaps
    ) async throws {
        self.own = own
        map = try maps.open(PlatformChoice.self, named: PlatformChoice.map)
        if let old = map.table[PlatformChoice.map], old.proposer == selfID, !hasFormerMembers,
            hasSeeds || old.platform != own
        {
            map.remove([old])
        }
        let now: UInt64 = UInt64(UnixTime.milliseconds)
        await map.update { table in
            let known: PlatformChoice? = table[PlatformChoice.map]
            guard let configured else {
                return known == nil ? [PlatformChoice(platform: own, proposer: selfID, time: now)] : []
            }
            guard known?.platform != configured || known?.isConfigured != true else { return [] }
            let time: UInt64 = max(now, (known?.time ?? 0) + 1)
            return [PlatformChoice(platform: configured, proposer: selfID, time: time, isConfigured: true)]
        }
    }

    /// The platform that some node's own setting has chosen, which outlasts that setting and that node.
    package var configured: Platform? { map.table[PlatformChoice.map].flatMap { $0.isConfigured ? $0.platform : nil } }

    /// Returns a node's platforms with the cluster's default first; `applied` is that of the cluster's settings.
    func leading(_ platforms: [Platform], applied: Platform?) -> [Platform] {
        let first: Platform = applied ?? map.table[PlatformChoice.map]?.platform ?? own
        return [first] + platforms.filter { $0 != first }
    }

    /// Waits until a node that has just started knows the cluster's choice.
    func settle() async {
        if !map.hasCaughtUp { _ = await map.catchUp(within: Self.catchUpTimeout) }
    }
}

/// The only entry of the map `default-platform`.
struct PlatformChoice: ReplicatedEntry {
    static let map: String = "default-platform"

    let platform: Platform
    let proposer: PeerID
    /// Unix milliseconds.
    let time: UInt64
    var isConfigured: Bool = false

    var key: String { Self.map }

    /// The newest configured platform wins, or else the oldest proposal.
    func supersedes(_ other: Self) -> Bool { rank > other.rank }

    private var rank: (Int, UInt64, PeerID, String) {
        (isConfigured ? 1 : 0, isConfigured ? time : ~time, proposer, platform.description)
    }

    var encoded: [UInt8] {
        var writer: ByteWriter = ByteWriter()
        writer.append(text: platform.description)
        writer.append(proposer.rawValue)
        writer.append(time)
        writer.append(UInt8(isConfigured ? 1 : 0))
        return writer.bytes
    }
}

extension PlatformChoice {
    init(decoding bytes: [UInt8]) throws {
        var reader: ByteReader = ByteReader(bytes)
        guard let platform = Platform(try reader.readText("platform", limit: bytes.count)) else {
            throw CodecError.invalid(field: "platform")
        }
        self.init(platform: platform, proposer: PeerID(rawValue: try reader.read()), time: try reader.read())
        isConfigured = try reader.read(UInt8.self) != 0
        guard time <= Int64.max else { throw CodecError.outOfRange(field: "time") }
        try reader.finish()
    }
}

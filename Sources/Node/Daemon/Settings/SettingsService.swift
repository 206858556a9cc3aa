internal import Authorization
internal import Cluster
internal import ClusterModel
internal import ClusterSettings
internal import Foundation
internal import Interfaces
internal import Logging
internal import OCI
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Checks a text of the cluster's settings against the node's own configuration.
    static let checkSettings: PeerService = PeerService("checkSettings")
    /// Stores and uses a version, and returns the node's current one.
    static let useSettings: PeerService = PeerService("useSettings")
}

/// Keeps a node's `LiveSettings` at the cluster's current version: the shell of `SettingsHistory`.
final class SettingsService: NodeComponent {
    typealias Check = Peerbuild_Peer_V1_CheckSettingsResponse
    typealias Entry = Peerbuild_Peer_V1_SettingsVersion

    static let mapName: String = "settings"
    /// The time for which a node waits for the other members, where another node or a later attempt can take over.
    static let catchUpTimeout: Duration = .seconds(6)

    let live: LiveSettings
    let map: ReplicatedMap<SettingsVersion>
    let copyRead: ReplicatedMap<SettingsCopyRead>
    private let additions: LatestValue<Void> = LatestValue()

    /// Reads the stored versions and applies the current one; `changed` is called after each later change.
    init(
        _ live: LiveSettings, maps: ReplicatedMaps, logger: Logger,
        changed: @escaping @Sendable () -> Void
    ) throws {
        self.live = live
        copyRead = try maps.open(SettingsCopyRead.self, named: SettingsCopyRead.mapName)
        // A node that had lost the settings would admit clients and builds that they restrict.
        map = try maps.open(SettingsVersion.self, named: Self.mapName, isEssential: true) { [additions] _, table in
            additions.put(())
            if Self.useCurrent(of: SettingsHistory(table().entries), in: live, logger) { changed() }
        }
        _ = Self.useCurrent(of: history, in: live, logger)
    }

    private static func useCurrent(of history: SettingsHistory, in live: LiveSettings, _ logger: Logger) -> Bool {
        guard let version = history.current, live.use(version) else { return false }
        logger.notice("using \(version.name) of the cluster's settings", metadata: ["author": "\(version.author)"])
        for problem in live.current.problems { logger.error("cannot use the cluster's settings: \(problem)") }
        return true
    }

    var history: SettingsHistory { SettingsHistory(map.table.entries) }

    /// The error for clients while this node cannot use the cluster's settings.
    var refusal: String? {
        live.current.problems.first.map {
            "node \(live.local.configuration.name) cannot use the cluster's settings: \($0); use another node, and have an "
                + "administrator correct the node or run `peerbuild config restore`"
        }
    }

    func run() async { await additions.forEach { [self] in map.remove(history.surplus) } }

    /// Prepares the settings with which a peer's build has started, and returns why this node cannot run its steps.
    ///
    /// A build that is older than all versions which the cluster keeps gets the current one.
    func fetch(_ id: SettingsID?) async -> String? {
        let name: String = live.local.configuration.name
        if id != nil, live.snapshot(id) == nil {
            let isCurrent: Bool = await map.catchUp(within: Self.catchUpTimeout)
            if let version = history.versions.first(where: { LiveSettings.id(of: $0.text) == id }) {
                live.prepare(version.text)
            } else if !isCurrent || history.versions.count < SettingsHistory.versionsMax {
                return "node \(name) does not have the cluster's settings of this build yet; try again"
            }
        }
        return (live.snapshot(id) ?? live.current).problems.first.map {
            "node \(name) cannot use the cluster's settings: \($0)"
        }
    }

    // MARK: Peers

    func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .checkSettings) { (request: Peerbuild_Peer_V1_CheckSettingsRequest, _) in
            self.check(request)
        }
        services.register(unary: .useSettings) { (request: Entry, _) in try await self.use(request) }
    }

    /// Stores a version, and returns the one that this node uses then.
    func use(_ message: Entry) async throws -> Entry {
        let version: SettingsVersion = try SettingsVersion(decoding: Array(message.entry))
        await map.update { _ in [version] }
        // The observer of a concurrent update may not have run yet.
        if let current = history.current { _ = live.use(current) }
        try await map.persist()
        return .with { $0.entry = Data(live.version?.encoded ?? []) }
    }

    /// Returns what a text would mean for this node.
    func check(_ request: Peerbuild_Peer_V1_CheckSettingsRequest) -> Check {
        let snapshot: LiveSettings.Snapshot = live.prepare(request.text)
        let (before, after): (NodeConfiguration, NodeConfiguration) = (
            live.current.configuration, snapshot.configuration
        )
        var result: Check = .with { $0.problems = snapshot.problems }
        guard snapshot.problems.isEmpty else { return result }
        if after.login.authorityKey != nil, after.login.locksOut(request.author, after: before.login) {
            result.problems.append(
                "no login.rule that makes \(request.author) an administrator would stay as it is, so you might be locked "
                    + "out; add the new rule first, and remove the old one with a second change")
        }
        let replaced: [String] = live.local.configuration.localSettings.replaced(by: snapshot.document.sections)
        if !replaced.isEmpty { result.notes.append("it replaces the node's own " + replaced.joined(separator: ", ")) }
        if after.scopes.mayDeleteMore(than: before.scopes) || after.savedImages != before.savedImages {
            result.notes.append(
                "a lower quota or expiry deletes cache and refuses saves, and restoring the previous version brings nothing back"
            )
        }
        let known: [Finding] = before.warnings()
        result.notes += after.warnings().filter { !known.contains($0) }.map { "\($0.message); \($0.remedy)" }
        return result
    }
}

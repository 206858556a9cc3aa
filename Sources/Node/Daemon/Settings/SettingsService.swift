internal import Authorization
internal import Cluster
internal import ClusterModel
internal import ClusterSettings
internal import Foundation
internal import Interfaces
internal import Logging
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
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
    /// The time for which a node that may have missed a version waits for the other members.
    static let catchUpTimeout: Duration = .seconds(6)

    let live: LiveSettings
    let map: ReplicatedMap<SettingsVersion>
    private let cluster: ClusterShell
    private let additions: LatestValue<Void> = LatestValue()
    private let hasCaughtUp: Atomic<Bool> = Atomic(false)

    /// Reads the stored versions and applies the current one; `changed` is called after each later change.
    init(
        _ live: LiveSettings, maps: ReplicatedMaps, cluster: ClusterShell, logger: Logger,
        changed: @escaping @Sendable () -> Void
    ) throws {
        self.live = live
        self.cluster = cluster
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

    // MARK: Catching up

    /// Waits until a node that has just started has the version of its peers.
    func catchUpAfterStart() async {
        guard !map.hasCaughtUp, !hasCaughtUp.load(ordering: .relaxed) else { return }
        if await map.catchUp(within: Self.catchUpTimeout) { hasCaughtUp.store(true, ordering: .relaxed) }
    }

    /// Waits until the node has the current version for a new build, and throws if it cannot use that.
    func catchUpForBuild() async throws {
        await catchUpAfterStart()
        if await cluster.hasJustResumed() { _ = await map.catchUp(within: Self.catchUpTimeout) }
        if let refusal { throw BuildError(refusal) }
    }

    /// Prepares the settings with which a peer's build has started, if the cluster still has them.
    func fetch(_ id: SettingsID?) async {
        guard id != nil, live.snapshot(id) == nil else { return }
        _ = await map.catchUp(within: Self.catchUpTimeout)
        if let version = history.versions.first(where: { LiveSettings.id(of: $0.text) == id }) {
            live.prepare(version.text)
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

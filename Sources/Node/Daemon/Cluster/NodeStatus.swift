internal import Admission
internal import Authorization
internal import Bucket
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import Dashboard
internal import DashboardModel
internal import Execution
internal import Files
internal import Foundation
internal import GoFormats
internal import Gossip
internal import Interfaces
internal import OCI
internal import SavedImages
internal import Snapshots
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Wire
internal import Worker

/// Describes this node and its members, for `peerbuild status`, `whoami` and the dashboard.
struct NodeStatus: Sendable {
    let findings: ClusterFindings
    let stores: NodeStores
    let peers: PeerNetwork
    let builds: BuildController
    let executor: Executor
    let steps: ContainerExecutor
    let health: RuntimeHealth
    let disk: GarbageCollector
    let savedImages: SavedImageService
    let cacheSize: CacheSize
    let counters: RuntimeCounters
    let drain: DrainTracker
    let bucket: BucketService?
    /// Fulfilled once the node has made them.
    let components = Promise<[any NodeComponent]>()

    private var settings: NodeConfiguration { findings.settings.live.current.configuration }

    /// The number of entries in each table that has a fixed limit.
    func stateUsage() async -> [StateLimit: Int] {
        var usage = [StateLimit.members: await peers.cluster.allMembers.count]
        for component in (try? components.outcome?.get()) ?? [] {
            usage.merge(await component.stateUsage, uniquingKeysWith: +)
        }
        return usage
    }

    private func nearLimits() async -> [(limit: StateLimit, count: Int)] {
        let usage = await stateUsage()
        return StateLimit.allCases.map { ($0, usage[$0] ?? 0) }.filter { $0.isNear($1) }
    }

    func members() async -> [MemberView] {
        let current = executor.slots.current
        let keys = await peers.digests.keyCount
        let keySet = await peers.keys.keySet
        let (all, now) = await peers.cluster.membersNow
        let (stalls, isNearLimit) = (peers.cluster.stalls, await !nearLimits().isEmpty)
        let differing: Set<PeerID> = Set(findings.reports.differences.map(\.id))
        return all.map { member in
            var view = MemberView()
            view.name = member.name
            view.id = "\(member.id)"
            view.address = "\(member.address)"
            view.state = Self.name(of: member.state)
            view.incarnation = UInt64(member.incarnation)
            view.slots = UInt32(clamping: member.slots)
            view.running = UInt32(clamping: member.load.running)
            view.queued = UInt32(clamping: member.load.queued)
            view.labels = member.labels
            view.labels[ListenerLabel.key] = nil
            view.platforms = SchedulerShell.platforms(of: member)
            view.cacheKeys = UInt64(clamping: member.cacheSummary.cacheKeys)
            view.cacheBytes = UInt64(clamping: member.cacheSummary.cacheBytes)
            view.version = member.version
            view.self_p = member.id == peers.cluster.selfID
            view.loadAgeSeconds = view.isSelf ? 0 : member.loadAge(at: now)?.inSeconds ?? -1
            view.alternatives = member.metadata.alternatives.map(\.description)
            view.cpuBusy = Double(member.load.cpuBusy) / Self.cpuBusyMax
            view.memoryFree = member.load.memoryFree
            view.diskFree = member.load.diskFree
            view.conditions = Self.conditions(of: member, keySet: view.isSelf ? member.load.keySet : keySet)
            if member.isUp, stalls.blames(member) { view.conditions.append("transfers-stall") }
            if differing.contains(member.id) { view.conditions.append("settings-differ") }
            if view.isSelf {
                view.running = UInt32(clamping: current.running)
                view.queued = UInt32(clamping: current.queued)
                view.cacheKeys = UInt64(clamping: keys)
                view.cacheBytes = UInt64(clamping: cacheSize.bytes)
                view.conditions += bucket?.problems.map(\.condition.rawValue) ?? []
                if isNearLimit { view.conditions.append("near-limit") }
            }
            return view
        }.sorted { ($0.name, $0.id) < ($1.name, $1.id) }
    }

    /// The value of `cpuBusy` in a load record that means 100%.
    private static let cpuBusyMax = 255.0

    private static func conditions(of member: Member, keySet: UInt16) -> [String] {
        guard member.isUp else { return [] }
        var conditions: [String] = []
        switch member.condition {
        case .well: break
        case .stalled: conditions.append("stalled")
        case .udpBlocked: conditions.append("udp-blocked")
        }
        let flags = member.load.flags
        if flags.contains(.stalled), member.condition != .stalled { conditions.append("stalled") }
        if flags.contains(.udpBlocked), member.condition != .udpBlocked { conditions.append("udp-blocked") }
        if flags.contains(.addressMismatch) { conditions.append("address-doubtful") }
        if flags.contains(.draining) { conditions.append("draining") }
        if member.load.hasFoundCorruption { conditions.append("corruption-found") }
        if member.load.isDiskLow { conditions.append("disk-low") }
        if member.metadata.capabilities.contains(.noStepNetwork) { conditions.append("no-step-network") }
        if member.metadata.capabilities.contains(.configurationChanged) { conditions.append("config-changed") }
        if let fault = member.load.fault { conditions += ["unable", fault.condition] }
        if member.load.keySet != keySet, member.loadAt != nil { conditions.append("key-set-differs") }
        return conditions
    }

    private static func name(of state: Member.State) -> String {
        switch state {
        case .alive: "alive"
        case .suspect: "suspect"
        case .dead: "dead"
        case .left: "left"
        }
    }

    func scopes(within scope: CacheScope) async -> [ScopeView] {
        let usage = counters.scopes
        // In a cluster without scopes, the status must not wait for peers.
        guard !scope.isRoot || !settings.scopes.tables.isEmpty || !usage.teams.isEmpty else { return [] }
        return await ScopeUsageService(counters: usage, dialer: peers.cluster).total(within: scope)
    }

    func policy(of identity: ClientIdentity) -> (isUntrusted: Bool, limits: [LimitView]) {
        let (scope, client) = (identity.scope, identity.verifiedName)
        let (shares, isUntrusted) = (executor.shares, settings.scopes.isUntrusted(scope))
        // These follow the machine, and no table of a scope sets them.
        let sizes: [(key: String, scope: CacheScope, value: String?)] = [
            ("step-memory", .root, steps.memoryBytes(of: shares.account(of: scope)).map(ByteSize.formatExact)),
            ("builds", scope, shares.share(of: .builds, for: scope, client: client).most.map(String.init)),
            ("containers", scope, shares.share(of: .containers, for: scope, client: client).most.map(String.init)),
        ]
        let limits = sizes.compactMap { key, scope, value in
            value.map { value in
                LimitView.with {
                    $0.key = key
                    $0.values = [value]
                    $0.scope = scope.description
                }
            }
        }
        let bytes = disk.byteLimits(of: scope)
        return (isUntrusted, settings.limits(of: scope, disk: bytes, savedImageQuota: savedImages.quota) + limits)
    }

    func gossip(for viewer: BuildViewer) async -> GossipView {
        let (cluster, digests, keys) = (peers.cluster, peers.digests, peers.keys)
        var view = GossipView()
        view.seeds = await peers.seeds.views
        view.keys = await keys.view
        view.counters =
            await GossipDiagnostics(gossip: cluster.counters, links: peers.links.counters(), map: digests.counters)
            .counters
        view.counters["localHealth"] = UInt64(max(0, await cluster.localHealth))
        view.counters["keys.ringsExchanged"] = await keys.exchanges
        view.counters["keys.ringsFailed"] = await keys.exchangesFailed
        view.counters["clockJumps"] = await cluster.clockJumps
        view.counters["newsDropped"] = await cluster.eventsDropped
        view.counters["seedsUnresolved"] = await peers.seeds.failures
        view.counters["cacheMap.digestsBehind"] = UInt64(await digests.digestsBehind(cluster.membersNow.0))
        view.counters["mdns.malformed"] = await peers.discovery?.malformed ?? 0
        view.warnings = await cluster.warnings + findings.warnings(seesAll: viewer.seesAll)
        view.notes = findings.notes
        view.warnings += bucket?.problems.map { "node \(settings.name): \($0)" } ?? []
        view.warnings += await nearLimits().map { limit, count in
            "node \(settings.name): \(limit.rawValue) has \(count) of \(limit.capacity) entries; at the limit, \(limit.effect)"
        }
        for member in await cluster.allMembers where member.isUp {
            if cluster.stalls.blames(member) {
                view.warnings.append(
                    "node \(member.name) is avoided because its transfers stall; \(StallMonitor.remedy)")
            }
            if member.metadata.capabilities.contains(.configurationChanged) {
                view.warnings.append(
                    "the configuration of node \(member.name) has changed; check it with `peerbuild node "
                        + "--check-config`, and restart the node")
            }
            if member.id == peers.cluster.selfID, settings.worker.networkMode != .none,
                let problem = steps.networkProblem
            {
                view.warnings.append("steps on node \(member.name) have no network: \(problem)")
            }
            guard let fault = member.load.fault else { continue }
            let reason = member.id == peers.cluster.selfID ? health.missing?.description : nil
            view.warnings.append("node \(member.name) gets no steps: \(reason ?? fault.description)")
        }
        if let damage = stores.corruption.recentDamage {
            let count = stores.corruption.counts.found.values.reduce(0, +)
            view.warnings.append(
                "node \(settings.name) has quarantined corrupt data (\(count) in total); check its disk and memory."
                    // The description may name a file of any scope.
                    + (viewer.seesAll ? " Most recent: \(damage)" : ""))
        }
        for seed in view.seeds where !seed.error.isEmpty { view.warnings.append("seed \(seed.name): \(seed.error)") }
        let joined = Set(cluster.livePeers.map(\.address))
        for address in await peers.seeds.addresses where !joined.contains(address) {
            if let refusal = await cluster.refusal(by: address) { view.warnings.append(refusal) }
        }
        return view
    }
}

extension NodeStatus: DashboardSource {
    var timelines: [BuildTimeline] { builds.timelines }

    var pulls: RecentPulls { counters.pulls }

    /// Free space is rounded to this, so that a busy disk does not change the line constantly.
    private static let freeSpaceStep: Int64 = 1 << 20
    private static let shownWarningsMax = 8

    func healthLine() async -> ItemLine {
        var line = ItemLine("n")
        let disk = FileSystem.space(at: stores.root)
        line.add("free", number: disk.map { $0.free / Self.freeSpaceStep * Self.freeSpaceStep })
        line.add("disk", number: disk?.total)
        line.add("cache", number: cacheSize.bytes)
        line.add("drain", drain.admissionGate.refusal == nil ? nil : drain.lastProgress.withLock { $0 })
        line.add("bucket", bucket.map { BucketService.summary(of: $0.counters) })
        var warnings = await peers.cluster.warnings + (bucket?.problems.map(\.description) ?? [])
        let differences: [String] = findings.reports.ownDifferences
        if !differences.isEmpty { warnings.append(ClusterFindings.difference(in: differences).message) }
        if findings.settings.refusal != nil { warnings.insert("cannot use the cluster's settings; see its log", at: 0) }
        if let lack = health.missing { warnings.insert("cannot run steps: \(lack)", at: 0) }
        line.add("warnings", texts: Array(warnings.prefix(Self.shownWarningsMax)))
        return line
    }
}

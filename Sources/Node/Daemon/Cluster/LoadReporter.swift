internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Coordinator
internal import Execution
internal import Gossip
internal import OCI
internal import Scheduler
internal import Snapshots
internal import Worker

/// Publishes the node's load and cache summary.
struct LoadReporter: NodeComponent {
    private static let interval = Duration.seconds(1)

    /// Asks for a report before the next periodic one.
    let requests: LatestValue<Void>
    let peers: PeerNetwork
    let stores: NodeStores
    let cacheSize: CacheSize
    let slots: Slots
    let activities: Activities
    let dispatcher: Dispatcher
    let health: RuntimeHealth
    let capabilities: LocalCapabilities
    let machine: MachineSampler
    let platforms: [Platform]
    let changedFiles: @Sendable () -> [String]

    func run() async {
        guard (try? await peers.cluster.waitUntilStarted()) != nil else { return }
        async let reports: Void = requests.forEach { await report() }
        repeat { requests.put(()) } while (try? await Task.sleep(for: Self.interval)) != nil
        await reports
    }

    func report() async {
        let node = capabilities.node
        let announced = node.capabilities.union(changedFiles().isEmpty ? [] : .configurationChanged)
        await peers.cluster.announce { $0.capabilities = announced }
        let sample = await machine.sample()
        let load = slots.current
        let position = await peers.digests.position
        var record = LoadRecord()
        record.slots = UInt16(clamping: slots.count)
        record.running = UInt16(clamping: load.running)
        record.queued = UInt16(clamping: load.queued)
        (record.unplaced, record.demand) = dispatcher.unplaced
        record.demand.add(await slots.demand)
        record.memory = node.memory
        record.cpuBusy = sample.cpuBusy
        record.memoryFree = sample.memoryFree
        record.diskFree = sample.diskFree
        record.platform = UInt8(clamping: platforms.firstIndex(of: .host) ?? 0)
        record.keySet = await peers.keys.keySet
        record.fault = health.missing?.fault
        if peers.cluster.stalls.isLocal { record.flags.insert(.transfersStall) }
        record.hasFoundCorruption = stores.corruption.recentDamage != nil
        record.hasActivities = !activities.isEmpty
        await peers.cluster.handle(.loadChanged(record))
        var cacheSummary = CacheSummary()
        cacheSummary.cacheKeys = UInt32(clamping: position.count)
        cacheSummary.cacheBytes = UInt64(clamping: cacheSize.bytes)
        cacheSummary.mapEpoch = position.epoch
        cacheSummary.mapSequence = position.sequence
        await peers.cluster.handle(.cacheSummaryChanged(cacheSummary))
    }
}

/// The steps and slots of the whole cluster, computed from gossiped load records without querying any node.
package struct ClusterLoad: Hashable, Sendable {
    /// The load of one platform, or of all.
    package struct Counts: Hashable, Sendable {
        /// Steps that wait for a slot or for a node.
        package var queued = 0
        package var running = 0
        /// The slots of the nodes that accept new steps.
        package var slots = 0
        /// The estimated needs of the queued and running steps.
        package var needs = StepDemand()
    }

    /// By `os/architecture`: the native platform of the node that has a step, or that an unplaced step needs.
    package private(set) var platforms: [String: Counts] = [:]

    /// The sum over all platforms.
    package var total: Counts {
        platforms.values.reduce(into: Counts()) { total, counts in
            total.queued += counts.queued
            total.running += counts.running
            total.slots += counts.slots
            total.needs.add(counts.needs)
        }
    }

    /// With `memoryAboveBytes`, only the nodes count that have a larger step, or an unplaced one that is larger.
    init(members: [Member], memoryAboveBytes: Int64? = nil) {
        for member in members where member.isUp && member.load.demand.largestBytes > memoryAboveBytes ?? -1 {
            let load = member.load
            let native = member.platforms.dropFirst(Int(load.platform)).first.flatMap { Platform($0) } ?? .host
            let name = "\(native.os)/\(native.architecture)"
            var counts = platforms[name] ?? Counts()
            counts.queued += Int(load.queued)
            counts.running += Int(load.running)
            if member.takesWork, load.fault == nil { counts.slots += member.slots }
            platforms[name] = counts
            let unplaced = load.unplaced.counts
            for (architecture, count) in unplaced {
                platforms["linux/" + architecture, default: Counts()].queued += count
            }
            // A record has one sum for all its steps.
            let commonest = unplaced.max { ($0.value, $0.key) < ($1.value, $1.key) }.map { "linux/" + $0.key }
            platforms[commonest ?? name, default: Counts()].needs.add(load.demand)
        }
    }
}

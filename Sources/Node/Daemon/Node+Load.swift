internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import Execution
internal import Gossip
internal import OCI
internal import Scheduler
internal import Snapshots
internal import Solver
internal import Worker

/// What a node says of its load and of what it holds.
extension Node {
    private static let loadPeriod = Duration.seconds(1)

    /// Reports the load again and again until the task is cancelled.
    func watchLoad() async {
        while !Task.isCancelled {
            await reportLoad()
            await refreshBlockedPorts()
            await peers.stalls.poll()
            do {
                try await Task.sleep(for: Self.loadPeriod)
            } catch {
                return
            }
        }
    }

    func reportLoad() async {
        let capabilities = executing.executor.capabilities.node.capabilities
        await peers.cluster.announce { $0.capabilities = capabilities }
        let sample = await machine.sample()
        let load = executing.slots.current
        let position = await peers.digests.position
        var record = LoadRecord()
        record.slots = UInt16(clamping: executing.slots.count)
        record.running = UInt16(clamping: load.running)
        record.queued = UInt16(clamping: load.queued)
        record.unplaced = UnplacedSteps(coordinator.unplacedSteps)
        record.cpuBusy = sample.cpuBusy
        record.memoryFree = sample.memoryFree
        record.diskFree = sample.diskFree
        record.platform = UInt8(clamping: settings.worker.platforms.firstIndex(of: .host) ?? 0)
        record.keySet = await peers.keys.keySet
        record.fault = executing.fitness.lack?.fault
        if peers.cluster.stalls.isLocal { record.flags.insert(.transfersStall) }
        record.hasFoundCorruption = executing.integrity.recentDamage != nil
        await peers.cluster.setLoad(record)
        var cacheSummary = CacheSummary()
        cacheSummary.cacheKeys = UInt32(clamping: position.count)
        cacheSummary.cacheBytes = UInt64(clamping: root.stores.snapshots.totals.bytes)
        cacheSummary.mapEpoch = position.epoch
        cacheSummary.mapSequence = position.sequence
        await peers.cluster.setCacheSummary(cacheSummary)
    }
}

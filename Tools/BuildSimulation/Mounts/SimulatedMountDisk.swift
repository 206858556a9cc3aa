internal import CacheMounts
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Solver
internal import Tasks
internal import Transfer

/// A node's directories and snapshots of cache mounts; the content of each is a list of `MountChecker.Mark`.
final class SimulatedMountDisk: MountStorage, LayerStore, @unchecked Sendable {
    /// The time for a scan, a transfer or a restore, for each mark.
    private static let copyTime = Duration.milliseconds(2)
    private static let bytesPerMark: Int64 = 100_000
    /// The share of snapshots that fail in a run with faults.
    private static let failedPercent = 5

    private unowned let node: SimulatedNode
    private let clock: VirtualClock
    private var records: [BranchID: BranchRecord] = [:]
    private var pins: [Digest: Int] = [:]
    private var stored: Set<Digest> = []
    /// By path.
    var directories: [String: [MountChecker.Mark]] = [:]

    private var checker: MountChecker { node.cluster.mounts }
    private var defect: BuildRun.Defect? { node.cluster.settings.defect }
    var layers: any LayerStore { self }
    var bucket: (any CacheBucket)? { checker.bucket }

    init(_ node: SimulatedNode, clock: VirtualClock) {
        self.node = node
        self.clock = clock
    }

    func contains(_ layer: Digest) -> Bool { stored.contains(layer) }

    func pin(_ layers: [Digest]) throws {
        guard stored.isSuperset(of: layers) else { throw VertexFailure("the layer is missing") }
        for layer in layers { pins[layer, default: 0] += 1 }
    }

    func unpin(_ layers: [Digest]) { for layer in layers { pins[layer, default: 0] -= 1 } }

    func load() -> [(BranchID, BranchRecord)] { [] }

    func write(_ record: BranchRecord, of id: BranchID, keepsDirectory: Bool) {
        records[id] = record
        if !keepsDirectory { directories[path(of: id)] = nil }
    }

    func remove(_ id: BranchID) {
        records[id] = nil
        directories[path(of: id)] = nil
    }

    func cleanUp() {
        let needed = Set(records.values.compactMap(\.layer))
        stored = stored.filter { needed.contains($0) || pins[$0, default: 0] > 0 }
    }

    func flushState(of id: BranchID) {}
    func sync() -> Bool { true }
    func path(of id: BranchID) -> String { "\(node.number)/\(id)" }

    func create(_ id: BranchID, fill: @escaping @Sendable (String) throws -> Void) { directories[path(of: id)] = [] }

    func restore(_ id: BranchID, from layer: LayerDescriptor) async throws {
        guard contains(layer.id), let content = checker.snapshots[layer.id] else { throw VertexFailure("it is gone") }
        let old = directories[path(of: id)] ?? []
        directories[path(of: id)] = [.torn]
        try await clock.sleep(for: Self.copyTime * (1 + content.count))
        directories[path(of: id)] = defect == .mergesBranches ? content + old.filter { !content.contains($0) } : content
    }

    func snapshot(_ id: BranchID, pins: LayerPins) async throws -> LayerDescriptor {
        try await clock.sleep(for: Self.copyTime * (1 + (directories[path(of: id)]?.count ?? 0)))
        guard let content = directories[path(of: id)] else { preconditionFailure("branch \(id) has no directory") }
        if node.cluster.hasOtherFaults(than: .slow), node.cluster.random.below(100) < Self.failedPercent {
            throw VertexFailure("the disk is full")
        }
        let layer = checker.store(content)
        stored.insert(layer)
        _ = pins.hold([layer])
        return LayerDescriptor(id: layer, bytes: Int64(content.count) * Self.bytesPerMark)
    }

    func fetch(_ layer: LayerDescriptor, from holder: Holder, isUrgent: Bool, pins: LayerPins) async throws {
        try await clock.sleep(for: Self.copyTime * (1 + layer.bytes / Self.bytesPerMark))
        if let source = holder.node.map({ node.cluster[$0] }),
            !node.reaches(source) || !source.shells.disk.contains(layer.id)
        {
            throw VertexFailure("no node could send the layer")
        }
        stored.insert(layer.id)
        _ = pins.hold([layer.id])
    }

    func admit(_ step: SourceHistory.Entrant, to id: BranchID, isForced: Bool) -> SourceHistory.Conflict? { nil }
    func record(_ write: MountWrite, of sources: StepSources, in id: BranchID, hasEnded: Bool) {}
    func stepEnded(in id: BranchID, text: String) {}
    func usage(of id: BranchID, scope: CacheScope, isInUse: Bool) -> CacheUsage? { nil }
}

package import ClusterCache
package import ClusterModel
package import Interfaces
internal import OCI
package import Transfer

/// The directories and snapshots of a node's branches: `MountDirectories`, or a simulated disk.
package protocol MountStorage: Sendable {
    var layers: any LayerStore { get }
    var bucket: (any CacheBucket)? { get }

    /// Returns the intact branches that an earlier process has left, with their layers pinned.
    func load() -> [(BranchID, BranchRecord)]
    /// Writes a branch's state and pins its layer; without `keepsDirectory`, it drops the directory. It must not block.
    func write(_ record: BranchRecord, of id: BranchID, keepsDirectory: Bool)
    /// Drops a branch's state and directory, and unpins its layer; it must not block.
    func remove(_ id: BranchID)
    /// Frees the space of what was dropped or unpinned.
    func cleanUp() async
    /// Makes a branch's state durable, before its directory changes.
    func flushState(of id: BranchID) async
    /// Makes all directories durable; returns whether that has worked.
    func sync() async -> Bool

    func path(of id: BranchID) -> String
    /// Creates a directory, which `fill` gives its initial content.
    func create(_ id: BranchID, fill: @escaping @Sendable (String) throws -> Void) async throws
    /// Creates or changes a directory so that it equals the snapshot in a layer.
    func restore(_ id: BranchID, from layer: LayerDescriptor) async throws
    /// Stores a directory as a layer, which is pinned in `pins`.
    ///
    /// - Throws: `UncopyableMount`, `CancellationError`, or the error of the disk.
    func snapshot(_ id: BranchID, pins: LayerPins) async throws -> LayerDescriptor
    /// Fetches a snapshot's layer and pins it in `pins`; one that nobody waits for takes only unused space and bandwidth.
    func fetch(_ layer: LayerDescriptor, from holder: Holder, isUrgent: Bool, pins: LayerPins) async throws

    /// Records the sources of a writing step, unless the directory has outputs of other sources and `isForced` is false.
    func admit(_ step: SourceHistory.Entrant, to id: BranchID, isForced: Bool) -> SourceHistory.Conflict?
    /// Records that an admitted step has written until now; with `hasEnded`, also across a restart.
    func record(_ write: MountWrite, of sources: StepSources, in id: BranchID, hasEnded: Bool) async
    /// Records the use for `du`.
    func stepEnded(in id: BranchID, text: String)
    /// Measures a branch's directory for `du`; nil if the branch is gone.
    func usage(of id: BranchID, scope: CacheScope, isInUse: Bool) async -> CacheUsage?
}

/// A directory is too large for a snapshot, or has a file that a layer cannot store.
package struct UncopyableMount: Error, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}

package import ClusterModel
internal import OCI
internal import Transfer

/// An archive whose files are in a staging directory, and belong to no layer yet.
package struct UnpackedArchive: Sendable {
    let staging: StagedLayer
    let entries: ArchiveEntries
    let diffID: Digest

    /// Removes the staging directory, which is also necessary after an import.
    package func remove() { staging.remove() }
}

/// The layer that an archive makes on top of its lower layers, before it is stored.
package struct LayerPlan: Sendable {
    package let layer: LayerDescriptor
    let manifest: LayerManifest
    let lower: MergedTree
    /// Whether the archive has hard links to files of lower layers, which must then be stored first.
    package let needsLowerLayers: Bool
}

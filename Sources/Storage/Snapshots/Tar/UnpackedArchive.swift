package import ClusterModel
internal import OCI
internal import Transfer

/// An archive whose files are in a staging directory under their numbers, and belong to no layer yet.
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
    /// The source of each file's content, by path.
    let contents: [[UInt8]: ArchiveLayout.Content]

    /// Whether the archive has hard links to files of lower layers, which must then be stored first.
    package var needsLowerLayers: Bool {
        contents.values.contains { if case .lower = $0 { true } else { false } }
    }
}

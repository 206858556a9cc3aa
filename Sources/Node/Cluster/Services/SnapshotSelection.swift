internal import ClusterModel
package import OCI
package import Solver

/// A snapshot and the parts of it that will be read.
package struct SnapshotSelection: Sendable {
    package var tree: Assignment.Input
    /// Nil selects the whole snapshot.
    package var selections: [ContentSelection]?

    package init(tree: Assignment.Input, selections: [ContentSelection]?) {
        self.tree = tree
        self.selections = selections
    }

    /// Whether the snapshot contains any of these layers.
    package func hasAny(of layers: Set<Digest>) -> Bool { tree.chain.layers.contains { layers.contains($0.id) } }
}

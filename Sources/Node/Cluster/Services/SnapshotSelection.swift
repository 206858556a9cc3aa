internal import ClusterModel
package import OCI
package import Solver

/// A tree that will be read, and what of it.
package struct SnapshotSelection: Sendable {
    package var tree: Assignment.Input
    /// Nil: all of it.
    package var selections: [ContentSelection]?

    package init(tree: Assignment.Input, selections: [ContentSelection]?) {
        self.tree = tree
        self.selections = selections
    }

    /// Whether one of these layers is part of the tree.
    package func hasAny(of layers: Set<Digest>) -> Bool { tree.chain.layers.contains { layers.contains($0.id) } }
}

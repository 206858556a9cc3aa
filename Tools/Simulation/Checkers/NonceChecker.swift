internal import ClusterModel

/// Checks that no nonce is used twice with a key.
///
/// A nonce is (identity, boot id, counter), and each process has its own counter, so no two processes may seal under
/// the same identity and boot id.
package struct NonceChecker: Sendable {
    private struct Boot: Hashable, Sendable {
        var identity: Int
        var bootID: UInt64
    }

    private struct Process: Hashable, Sendable {
        var node: Int
        var number: UInt64
    }

    private var owners: [Boot: Process] = [:]

    package init() {}

    /// Records that a node seals a datagram; returns the violation, if any, once per boot id.
    package mutating func sealed(by node: ClusterSimulation.Node, at index: Int) -> String? {
        let boot = Boot(identity: node.identity, bootID: node.boots)
        let process = Process(node: index, number: node.process)
        guard let owner = owners.updateValue(process, forKey: boot), owner != process else { return nil }
        return "nonce: n\(index) and n\(owner.node) both seal under boot \(node.boots) of n\(node.identity)"
    }
}

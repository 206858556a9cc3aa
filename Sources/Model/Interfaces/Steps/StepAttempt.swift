package import ClusterModel

/// A step's process running on one node, for counting the nodes that crash during the step.
///
/// The coordinator reports attempts to a client that can fail over. BuildKit's status stream has no field for them, so they
/// are statuses named `statusName`, which are never displayed or recorded: `id` is `text`, and `current` is 1 if the attempt
/// counts as a crash when the coordinator is lost, otherwise 0. The client passes those that count to its next coordinator.
package struct StepAttempt: Hashable, Sendable {
    /// The name of the progress statuses that carry attempts.
    package static let statusName = "peerbuild.attempt"

    /// The step's cache key in hexadecimal, which is the same at every coordinator.
    package var key: String
    /// The node that runs the process.
    package var node: PeerID
    /// That node's name, for messages.
    package var nodeName: String

    package init(key: String, node: PeerID, nodeName: String) {
        self.key = key
        self.node = node
        self.nodeName = nodeName
    }

    /// Parses `text`; nil if it is malformed.
    package init?(text: some StringProtocol) {
        let fields = text.split(separator: "/", maxSplits: 2)
        guard fields.count == 3, let node = UInt64(fields[1]) else { return nil }
        self.init(key: String(fields[0]), node: PeerID(rawValue: node), nodeName: String(fields[2]))
    }

    /// The form that clients store without reading it.
    package var text: String { "\(key)/\(node.rawValue)/\(nodeName)" }
}

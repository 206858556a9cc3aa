internal import Execution
internal import Foundation
internal import Logging

/// The node name that an earlier node has recorded in a root directory.
struct RootMetadata {
    let root: String

    /// The name of the node that uses or last used the directory, or nil if none is recorded.
    var lastName: String? {
        KernelFile.content(of: root + "/name")?.split(separator: "\n").first.map { String($0.prefix(64)) }
    }

    /// Records this node's name, and logs a notice if the directory belonged to another node.
    func adopt(as name: String, layers: Int, _ logger: Logger) {
        let last = lastName
        guard last != name else { return }
        if let last {
            logger.notice(
                "node \(name) adopts \(root) with \(layers) layers from node \(last), and takes its place in the cluster"
            )
        }
        // The name is needed only for messages, and a node must also start on a full disk.
        try? Data("\(name)\n".utf8).write(to: URL(fileURLWithPath: root + "/name"), options: .atomic)
    }
}

internal import Execution
internal import Foundation
internal import Logging
internal import Transfer

/// The layer format and the node name that earlier nodes have recorded in a root directory.
struct RootMetadata {
    let root: String

    /// The name of the node that uses or last used the directory, or nil if none is recorded.
    var lastName: String? {
        KernelFile.content(of: root + "/name")?.split(separator: "\n").first.map { String($0.prefix(64)) }
    }

    /// Rejects a newer or unknown layer format, because this version would drop layers that may be valid.
    ///
    /// - Throws: `NodeError.root` with a remedy.
    func checkLayerFormat() throws(NodeError) {
        let (path, known) = (root + "/snapshots/format", Int(LayerManifest.formatVersion))
        // A new root directory has no such file.
        guard FileManager.default.fileExists(atPath: path) else { return }
        let text = KernelFile.content(of: path) ?? ""
        guard let found = Int(text.dropLast()), text == "\(found)\n", found > 0 else {
            let layers = (try? FileManager.default.contentsOfDirectory(atPath: root + "/snapshots/layers")) ?? []
            guard !layers.isEmpty else { return }
            throw .root(
                root,
                "\(path) is damaged; if this version wrote the layers, repair it with `echo \(known) >\(path)` and run "
                    + "`peerbuild store verify --repair`, or delete it to drop the layers")
        }
        guard found > known else { return }
        throw .root(
            root,
            "its layers have format \(found), and this version knows \(known); use the newer peerbuild or another --root, "
                + "or delete \(path) to drop them")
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

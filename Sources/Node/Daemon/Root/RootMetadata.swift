internal import Execution
internal import Foundation
internal import Logging
internal import Transfer

/// Looks at what earlier nodes have left in a root directory, before this node changes any of it.
struct RootMetadata {
    let root: String

    /// The name of the node that used the directory last, or uses it now; nil if none has written it down.
    var lastName: String? {
        KernelFile.content(of: root + "/name")?.split(separator: "\n").first.map { String($0.prefix(64)) }
    }

    /// Refuses layers that this version would drop though they may be good: those of a newer or an unknown format.
    ///
    /// - Throws: `NodeError.root` with the remedy.
    func checkLayerFormat() throws(NodeError) {
        let (path, known) = (root + "/snapshots/format", Int(LayerManifest.formatVersion))
        // The first format had no such file.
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

    /// Writes this node's name down, and logs it when the directory was another node's.
    func adopt(as name: String, layers: Int, _ logger: Logger) {
        let last = lastName
        guard last != name else { return }
        if let last {
            logger.notice(
                "node \(name) adopts \(root) with \(layers) layers from node \(last), and takes its place in the cluster"
            )
        }
        // Only messages need it, and a node starts on a full disk too.
        try? Data("\(name)\n".utf8).write(to: URL(fileURLWithPath: root + "/name"), options: .atomic)
    }
}

internal import ContentStore
internal import Files
internal import Foundation
internal import Glibc
internal import GoFormats
internal import OCI
internal import Transfer

/// A temporary directory with the attestation files of a `local` or `tar` export.
final class StatementFiles: Sendable {
    private static let pieceBytes = 1 << 20

    let path: String

    /// Writes the statements of one platform, whose root filesystem is at `root`.
    ///
    /// `suffix` distinguishes platforms that share a directory, and is empty otherwise.
    init(
        _ drafts: [StatementDraft], about tree: MergedTree, at root: String, prefix: String, suffix: String,
        content: ContentStore, below directory: String, isStopped: () -> Bool
    ) throws {
        let names = try Self.names(drafts, prefix: prefix, suffix: suffix)
        let files = try Self.files(of: tree, at: root, isStopped)
        path = directory + "/statements-" + UUID().uuidString
        do {
            try FileManager.default.createDirectory(
                atPath: path, withIntermediateDirectories: true, attributes: [.posixPermissions: 0o755])
            for (draft, name) in zip(drafts, names) {
                let text = draft.statement(try content.read(draft.predicate.digest), about: files).indented
                let file = path + "/" + name
                try FileDescriptor.open(file, O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW, mode: 0o600)
                    .writeAll(text, name: file)
            }
        } catch {
            FileTree.remove(path)
            throw error
        }
    }

    func remove() { FileTree.remove(path) }

    /// Returns the file names: `PREFIXprovenance.json`, or `PREFIXprovenance.linux_amd64.json` with a suffix.
    static func names(
        _ drafts: [StatementDraft], prefix: String, suffix: String
    ) throws(ExportError) -> [String] {
        var names: [String] = []
        for draft in drafts {
            var name = prefix + draft.name
            if !suffix.isEmpty {
                let dot = name.lastIndex(of: ".") ?? name.endIndex
                name.insert(contentsOf: "." + suffix, at: dot)
            }
            guard !name.isEmpty, name != ".", name != "..", !name.utf8.contains(where: "/\0".utf8.contains),
                name.utf8.count <= Int(NAME_MAX)
            else { throw .result("\"\(name)\" is not a valid file name for an attestation; change attestation-prefix") }
            guard !names.contains(name) else { throw .result("duplicate attestation path name \(name)") }
            names.append(name)
        }
        return names
    }

    /// Lists the regular files of a tree with their content digests, in path order.
    private static func files(
        of tree: MergedTree, at root: String, _ isStopped: () -> Bool
    ) throws -> [StatementDraft.Named] {
        var files: [StatementDraft.Named] = []
        let directory = try FileDescriptor.open(root, O_RDONLY | O_DIRECTORY)
        var pending = tree.root.children.reversed().map { (path: $0.name, node: $0.node) }
        while let (path, node) = pending.popLast() {
            pending += node.children.reversed().map { (path + [UInt8(ascii: "/")] + $0.name, $0.node) }
            guard case .file = node.kind else { continue }
            let shown = String(decoding: path, as: UTF8.self)
            let file = try directory.open(
                beneath: path.cString, O_RDONLY | O_NOFOLLOW, shown: shown)
            files.append(StatementDraft.Named(shown, try digest(file, shown, isStopped)))
        }
        return files
    }

    static func digest(_ file: FileDescriptor, _ path: String, _ isStopped: () -> Bool) throws -> Digest {
        var hasher = DigestHasher()
        var offset: Int64 = 0
        while true {
            if isStopped() { throw CancellationError() }
            let piece = try file.bytes(at: offset, count: pieceBytes, name: path)
            guard !piece.isEmpty else { return hasher.finish() }
            hasher.update(piece)
            offset += Int64(piece.count)
        }
    }
}

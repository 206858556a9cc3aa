internal import Archive
internal import ClusterModel
package import ContentStore
internal import Files
internal import Foundation
internal import Glibc
package import Interfaces
internal import OCI
package import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Writes the files of a result, for the `tar` and `local` exporters.
package struct FilesystemWriter: Sendable {
    static let attributes: Set = ["source-date-epoch", "attestation-prefix"]

    private let snapshots: SnapshotStore
    /// The store of the attestation predicates.
    private let content: ContentStore
    /// The directory for temporary mount points and attestation files, created on demand.
    private let workDirectory: String
    private let progress: OperationContext.Progress

    package init(
        snapshots: SnapshotStore, content: ContentStore, workDirectory: String,
        progress: @escaping OperationContext.Progress = { _ in }
    ) {
        self.snapshots = snapshots
        self.content = content
        self.workDirectory = workDirectory
        self.progress = progress
    }

    /// Streams the result as one tar archive; each platform of a multi-platform result gets a directory.
    func exportTar(_ input: ExportInput, to sink: any ByteSink) async throws {
        progress(.started("sending tarball"))
        try await withViews(input, isSplit: input.isMultiPlatform) { views in
            for view in views {
                let writer = DirectoryArchiver(root: view.path, prefix: view.directory, epoch: view.epoch)
                try await writer.write(to: sink)
                guard let statements = view.statements else { continue }
                var added = DirectoryArchiver(root: statements, prefix: view.directory, epoch: view.epoch)
                added.hasDirectory = true
                try await added.write(to: sink)
            }
        }
        try await sink.write(TarWriter.endMark)
        progress(.done("sending tarball"))
    }

    /// Calls `body` with a temporary directory that contains the result.
    ///
    /// Each platform gets a subdirectory, unless `platform-split=false` merges them.
    func withDirectory<Result: Sendable>(
        _ input: ExportInput, _ body: @Sendable (SentDirectory) async throws -> Result
    ) async throws -> Result {
        let mode = (input.attributes["mode"] ?? "").trimmingCharacters(in: .whitespaces).lowercased()
        guard ["", "copy", "delete"].contains(mode) else {
            throw ExportError.attribute("mode", mode, "invalid local exporter mode \"\(mode)\"; use copy or delete")
        }
        let isSplit = try input.flag("platform-split", default: input.isMultiPlatform)
        if !isSplit { try refuseOverwriting(input) }
        return try await withViews(input, isSplit: isSplit) { views in
            var times: [String: Int64] = [:]
            for view in views { times[view.directory] = view.epoch.map { $0 &* 1_000_000_000 } }
            guard isSplit || views.count > 1 || views[0].statements != nil else {
                return try await body(SentDirectory(path: views[0].path, times: times))
            }
            let stage = try StagingDirectory(below: workDirectory)
            defer { stage.remove() }
            if isSplit {
                for view in views { try stage.show(view.all, as: view.directory) }
            } else {
                try stage.join(views.flatMap(\.all), at: stage.path)
            }
            return try await body(SentDirectory(path: stage.path, times: times))
        }
    }

    /// Returns a platform's key, which the frontend chooses, as one component of a path, also on Windows.
    static func fileName(ofPlatform id: String) -> String {
        String(decoding: id.utf8.map { "/\\:\0".utf8.contains($0) ? UInt8(ascii: "_") : $0 }, as: UTF8.self)
    }

    /// One platform's mounted snapshot and its directory in the export; an empty name is the export's root.
    private struct View: Sendable {
        var directory: String
        var path: String
        var epoch: Int64?
        /// The directory of the attestation files, if there are any.
        var statements: String?

        /// All directories to merge, uppermost first.
        var all: [String] { (statements.map { [$0] } ?? []) + [path] }
    }

    private func withViews<Result: Sendable>(
        _ input: ExportInput, isSplit: Bool, _ body: @Sendable ([View]) async throws -> Result
    ) async throws -> Result {
        var held: [ViewSnapshot] = []
        var written: [StatementFiles] = []
        defer {
            for files in written { files.remove() }
            for view in held { view.release() }
        }
        var views: [View] = []
        for item in input.items {
            let view = try snapshots.view(of: item.chain, chargedTo: .current)
            held.append(view)
            let epoch: Int64? = try input.epoch(for: item)
            let files: StatementFiles? = try await statements(about: item, at: view.path, of: input, isSplit: isSplit)
            if let files { written.append(files) }
            let directory: String = isSplit ? Self.fileName(ofPlatform: item.id) : ""
            views.append(View(directory: directory, path: view.path, epoch: epoch, statements: files?.path))
        }
        return try await body(views)
    }

    /// Writes a platform's attestation files; returns nil if there are none.
    private func statements(
        about item: ExportInput.Item, at root: String, of input: ExportInput, isSplit: Bool
    ) async throws -> StatementFiles? {
        let drafts = item.statements.filter { !$0.isInlineOnly }
        guard !drafts.isEmpty else { return nil }
        let suffix = input.isMultiPlatform && !isSplit ? Self.fileName(ofPlatform: item.id) : ""
        return try await BlockingThread.runCancellable { [snapshots, content, workDirectory] isStopped in
            try StatementFiles(
                drafts, about: try snapshots.tree(of: item.chain), at: root,
                prefix: input.attributes["attestation-prefix"] ?? "", suffix: suffix, content: content,
                below: workDirectory, isStopped: isStopped)
        }
    }

    /// Throws if two platforms that share a directory have a file with the same path.
    private func refuseOverwriting(_ input: ExportInput) throws {
        guard input.items.count > 1 else { return }
        var owners: [[UInt8]: (id: String, isDirectory: Bool)] = [:]
        for item in input.items {
            var pending = [(path: [UInt8](), node: try snapshots.tree(of: item.chain).root)]
            while let (path, node) = pending.popLast() {
                for child in node.children {
                    let childPath = path.isEmpty ? child.name : path + [UInt8(ascii: "/")] + child.name
                    if let owner = owners[childPath], !owner.isDirectory || !child.node.isDirectory {
                        throw ExportError.result(
                            "cannot overwrite \(String(decoding: childPath, as: UTF8.self)) from \(owner.id) with "
                                + "\(item.id) when split option is disabled")
                    }
                    owners[childPath] = (item.id, child.node.isDirectory)
                    if child.node.isDirectory { pending.append((childPath, child.node)) }
                }
            }
        }
    }
}

/// A temporary directory that combines the snapshots of several platforms.
private final class StagingDirectory: Sendable {
    let path: String
    private let mounted = Mutex<[String]>([])

    init(below directory: String) throws {
        path = directory + "/export-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: true)
    }

    /// Mounts the merged `trees`, uppermost first, as the subdirectory `name`.
    func show(_ trees: [String], as name: String) throws {
        let target = path + "/" + name
        try FileManager.default.createDirectory(atPath: target, withIntermediateDirectories: false)
        guard trees.count == 1 else { return try join(trees, at: target) }
        try mount(trees[0], at: target, type: nil, MS_BIND, options: nil)
    }

    /// Mounts the merged `trees` on `target`, which is this directory or one in it.
    func join(_ trees: [String], at target: String) throws {
        let lower = trees.map { $0.replacing("\\", with: "\\\\").replacing(":", with: "\\:") }.joined(separator: ":")
        try mount("overlay", at: target, type: "overlay", MS_RDONLY, options: "lowerdir=" + lower)
    }

    private func mount(_ source: String, at target: String, type: String?, _ flags: Int, options: String?) throws {
        guard Glibc.mount(source, target, type, UInt(flags), options) == 0 else {
            throw ExportError.file(target, "cannot mount it for the export: \(String(cString: strerror(errno)))")
        }
        mounted.withLock { $0.append(target) }
    }

    func remove() {
        for target in mounted.withLock({ $0 }).reversed() { umount2(target, CInt(MNT_DETACH)) }
        for name in DirectoryListing.names(path) ?? [] { rmdir(path + "/" + name) }
        rmdir(path)
    }
}

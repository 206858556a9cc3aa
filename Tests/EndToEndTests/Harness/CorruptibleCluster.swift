internal import Foundation
internal import Glibc
internal import OCI
internal import RegistryFixtures
internal import Testing

/// A cluster with a registry, and helpers to corrupt stored files and to check what builds export.
struct CorruptibleCluster {
    /// A way to corrupt a file.
    enum Damage: CaseIterable { case flip, cut, remove }

    /// Returns the content that the step for `name` writes.
    ///
    /// No other layer has these chunks, so none can repair it.
    static func content(_ name: String) -> String { (1...20_000).map { "\(name)\($0)\n" }.joined() }

    let workspace: Workspace
    let cluster: TestCluster
    let registry: String

    static func with(
        _ names: [String], more: [String] = [], _ body: (CorruptibleCluster) async throws -> Void
    ) async throws {
        try await withWorkspace { workspace in
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            let file = try workspace.write("[registry.\"\(registry.host)\"]\nhttp = true\n", to: "config.toml")
            let cluster = try await TestCluster.start(names, in: workspace, more: ["--config", file] + more)
            try await body(CorruptibleCluster(workspace: workspace, cluster: cluster, registry: registry.host))
            #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
        }
    }

    // MARK: Builds

    /// A Dockerfile whose step writes `/name`; no two runs of it produce the same layer.
    static func dockerfile(_ name: String) -> String {
        "FROM base\nRUN seq 1 20000 | sed s/^/\(name)/ > /\(name) && cat /proc/sys/kernel/random/uuid > /run-\(name)\n"
    }

    /// Runs that step on `node` without exporting its result; returns the context.
    func make(_ name: String, at node: TestNode) async throws -> String {
        let context = try workspace.context(Self.dockerfile(name))
        try await node.mustBuild(context, base: cluster.base)
        return context
    }

    /// Builds with an exporter (`image` pushes), checks the digests of an image, and returns the exported file `name`.
    func export(
        _ name: String, of context: String, at node: TestNode, as type: String = "local", _ more: [String] = []
    ) async throws -> String {
        let id = UUID().uuidString.lowercased()
        let (path, image) = (workspace.path + "/" + id, "\(registry)/\(id):1")
        let output = type == "image" ? "type=image,name=\(image),push=true" : "type=\(type),dest=\(path)"
        try await node.mustBuild(context, base: cluster.base, ["-o", output] + more)
        switch type {
        case "local": return try workspace.text(of: path + "/" + name)
        case "tar": return try await workspace.check(["tar", "-xOf", path, name])
        case "image":
            try await workspace.check([
                "skopeo", "copy", "--src-tls-verify=false", "docker://" + image, "oci:\(path).d",
            ])
        default: try await workspace.check(["tar", "-xf", path, "--one-top-level=\(path).d"])
        }
        var found = ""
        for blob in try files(below: path + ".d/blobs") {
            #expect(blob.hasSuffix(Digest.of(try Data(contentsOf: URL(fileURLWithPath: blob))).hex))
            found += try await workspace.run(["tar", "-xzOf", blob, name]).output
        }
        return found
    }

    // MARK: Corruption

    /// The regular files at or below `path`.
    func files(below path: String) throws -> [String] {
        let all = ((try? FileManager.default.subpathsOfDirectory(atPath: path)) ?? []).map { path + "/" + $0 } + [path]
        return all.filter { file in
            var status = stat()
            return lstat(file, &status) == 0 && status.st_mode & S_IFMT == S_IFREG
        }
    }

    /// The node's stored files of that name; there is at least one.
    func stored(_ name: String, at node: TestNode) throws -> [String] {
        let found = try node.storedFiles(name)
        try #require(!found.isEmpty, "\(node.name) has no \(name)")
        return found
    }

    /// Corrupts files.
    ///
    /// A flipped bit leaves their size and time unchanged.
    func damage(_ files: [String], _ damage: Damage = .flip, at offset: Int = 1_000) throws {
        for file in files {
            var status = stat()
            try #require(stat(file, &status) == 0)
            switch damage {
            case .remove: unlink(file)
            case .cut: truncate(file, status.st_size / 2)
            case .flip:
                let handle = try FileHandle(forUpdating: URL(fileURLWithPath: file))
                var byte: UInt8 = 0
                try #require(pread(handle.fileDescriptor, &byte, 1, offset) == 1)
                byte ^= 1
                pwrite(handle.fileDescriptor, &byte, 1, offset)
                try handle.close()
                utimensat(AT_FDCWD, file, [status.st_atim, status.st_mtim], 0)
            }
        }
    }

    /// The number of corrupt items that the node has logged since it started.
    func quarantined(at node: TestNode) -> Int {
        node.log.components(separatedBy: "corrupt data was quarantined").count - 1
    }
}

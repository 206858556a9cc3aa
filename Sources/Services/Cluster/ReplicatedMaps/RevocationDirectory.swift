internal import Foundation
internal import OCI
internal import Sodium
internal import Tasks

/// The place outside the root directory where a node that authenticates clients keeps what revocations need.
///
/// A node writes to `PATH/CA/cluster-NAME/node-NAME`, once for each of its clients' CAs. So unrelated clusters on one
/// machine share nothing, and adding or removing a CA loses nothing.
package struct RevocationDirectory: Sendable {
    package struct WriteError: Error, CustomStringConvertible {
        let path: String
        let cause: any Error

        package var description: String {
            "cannot keep revocations in \(path), outside the root directory (\(cause)); make that writable, or name "
                + "another directory with --revocation-dir"
        }
    }

    /// The hexadecimal digits of a CA's digest in the name of its folder.
    private static let digestLength: Int = 32

    private let path: String
    private let authorityFile: String
    private let clusterName: String
    private let nodeName: String

    package init(path: String, authorityFile: String, clusterName: String, nodeName: String) {
        self.path = path
        self.authorityFile = authorityFile
        self.clusterName = clusterName
        self.nodeName = nodeName
    }

    /// The CAs are read each time, because their file can change while the node runs.
    private var clusterFolders: [String] {
        let bundle: String = String(
            decoding: FileManager.default.contents(atPath: authorityFile) ?? Data(), as: UTF8.self)
        return bundle.components(separatedBy: "-----BEGIN ").dropFirst().compactMap { block in
            guard let body = block.components(separatedBy: "-----").dropFirst().first else { return nil }
            let digest: Digest = Digest.of(Array(body.filter { !$0.isWhitespace }.utf8))
            return "\(path)/\(digest.hex.prefix(Self.digestLength))/cluster-\(clusterName)"
        }
    }

    /// Returns the paths of this node's file with a name, whether or not they exist.
    package func ownFiles(named name: String) -> [String] { clusterFolders.map { "\($0)/node-\(nodeName)/\(name)" } }

    /// Returns the existing files with a name of all the cluster's nodes, because a machine's name may have changed.
    func allFiles(named name: String) -> [String] {
        clusterFolders.flatMap { folder in
            let nodes: [String] = (try? FileManager.default.contentsOfDirectory(atPath: folder)) ?? []
            return nodes.sorted().map { "\(folder)/\($0)/\(name)" }.filter(SecretFile.exists)
        }
    }

    /// Replaces this node's files with a name, durably.
    package func write(_ bytes: [UInt8], named name: String) throws(WriteError) {
        do {
            for file in ownFiles(named: name) {
                try FileManager.default.createDirectory(
                    at: URL(filePath: file).deletingLastPathComponent(), withIntermediateDirectories: true,
                    attributes: [.posixPermissions: 0o700])
                try SecretFile.write(bytes, to: file)
            }
        } catch { throw WriteError(path: path, cause: error) }
    }
}

/// The maps of a root directory, with copies of the revocations in a `RevocationDirectory`.
package struct RevocationKeepingStorage: MapStorage {
    private static let copiedMaps: Set<String> = ["revoked-identities", "result-revocations"]

    private let root: MapDirectory
    private let outside: RevocationDirectory

    package init(root: MapDirectory, outside: RevocationDirectory) {
        self.root = root
        self.outside = outside
    }

    package func path(of map: String) -> String { root.path(of: map) }

    package func read(_ map: String) throws -> [UInt8]? { try root.read(map) }

    package func copies(of map: String) throws -> [(path: String, bytes: [UInt8])] {
        guard Self.copiedMaps.contains(map) else { return [] }
        return try outside.allFiles(named: map).map { ($0, Array(try Data(contentsOf: URL(filePath: $0)))) }
    }

    package func hasStaleCopy(of map: String) -> Bool {
        guard Self.copiedMaps.contains(map), let bytes = try? root.read(map) else { return false }
        return outside.ownFiles(named: map).contains { FileManager.default.contents(atPath: $0) != Data(bytes) }
    }

    package func append(_ bytes: [UInt8], to map: String) async throws {
        try await root.append(bytes, to: map)
        try await copy(map)
    }

    package func replace(_ map: String, with bytes: @escaping @Sendable () -> [UInt8]) async throws {
        try await root.replace(map, with: bytes)
        try await copy(map)
    }

    private func copy(_ map: String) async throws {
        guard Self.copiedMaps.contains(map) else { return }
        try await BlockingThread.runPooled {
            if let bytes = try root.read(map) { try outside.write(bytes, named: map) }
        }
    }
}

internal import Foundation
internal import Synchronization

/// A busybox image as an OCI layout, created by the project's script.
struct BaseImage: Sendable {
    let directory: String

    /// For `--build-context`.
    var argument: String { "base=oci-layout://\(directory):latest" }

    /// The files of the image with all applets, by path, so that the script runs once for all tests.
    private static let files = Mutex<[String: Data]>([:])

    /// With `applets`, a separate image that has only these commands.
    static func make(in workspace: Workspace, applets: [String] = []) async throws -> BaseImage {
        let repository = URL(fileURLWithPath: #filePath).deletingLastPathComponent().deletingLastPathComponent()
            .deletingLastPathComponent().deletingLastPathComponent().path
        let directory = workspace.path + (applets.isEmpty ? "/base" : "/small-base")
        if applets.isEmpty, case let files = files.withLock({ $0 }), !files.isEmpty {
            try FileManager.default.createDirectory(
                atPath: directory + "/blobs/sha256", withIntermediateDirectories: true)
            for (path, data) in files { try data.write(to: URL(fileURLWithPath: directory + "/" + path)) }
            return BaseImage(directory: directory)
        }
        let selection = "BASE_IMAGE_APPLETS=" + applets.joined(separator: " ")
        try await workspace.check(["env", selection, repository + "/scripts/make-base-image", directory])
        if applets.isEmpty {
            let blobs = try FileManager.default.contentsOfDirectory(atPath: directory + "/blobs/sha256")
            let contents = try (["index.json", "oci-layout"] + blobs.map { "blobs/sha256/" + $0 }).map {
                ($0, try Data(contentsOf: URL(fileURLWithPath: directory + "/" + $0)))
            }
            files.withLock { $0 = Dictionary(uniqueKeysWithValues: contents) }
        }
        return BaseImage(directory: directory)
    }
}

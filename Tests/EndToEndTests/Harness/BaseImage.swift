internal import Foundation

/// A busybox image as an OCI layout, created by the project's script.
struct BaseImage: Sendable {
    let directory: String

    /// For `--build-context`.
    var argument: String { "base=oci-layout://\(directory):latest" }

    /// With `applets`, a separate image that has only these commands.
    static func make(in workspace: Workspace, applets: [String] = []) async throws -> BaseImage {
        let repository = URL(fileURLWithPath: #filePath).deletingLastPathComponent().deletingLastPathComponent()
            .deletingLastPathComponent().deletingLastPathComponent().path
        let directory = workspace.path + (applets.isEmpty ? "/base" : "/small-base")
        let selection = "BASE_IMAGE_APPLETS=" + applets.joined(separator: " ")
        try await workspace.check(["env", selection, repository + "/scripts/make-base-image", directory])
        return BaseImage(directory: directory)
    }
}

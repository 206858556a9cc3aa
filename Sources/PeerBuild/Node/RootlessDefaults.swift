internal import Foundation
internal import Interfaces
internal import Rootless

extension RootlessError: UserFacing {}

extension UserDirectories {
    /// The directories of this process, or nil if it uses the system's directories.
    static let current = apply ? UserDirectories(environment: ProcessInfo.processInfo.environment) : nil

    /// The user's directory for revocations; nil if this process uses the system's.
    ///
    /// It ignores `XDG_STATE_HOME`, which the container image points into the root directory.
    static var revocations: String? {
        guard apply, let home = ProcessInfo.processInfo.environment["HOME"], home.hasPrefix("/") else { return nil }
        return home + "/.local/state/peerbuild-revocations"
    }

    /// Creates the socket's directory, accessible only to this user, if the node listens there.
    func createSocketDirectory(for addresses: [APIAddress]) {
        guard addresses.contains(.unix(path: socket)) else { return }
        // If this fails, the server reports the error.
        try? FileManager.default.createDirectory(
            at: URL(fileURLWithPath: socket).deletingLastPathComponent(), withIntermediateDirectories: true,
            attributes: [.posixPermissions: 0o700])
    }
}

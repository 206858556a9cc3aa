internal import Foundation
internal import Interfaces
internal import Rootless

extension RootlessError: UserFacing {}

extension UserDirectories {
    /// The directories of this process, or nil if it uses the system's directories.
    static let current = apply ? UserDirectories(environment: ProcessInfo.processInfo.environment) : nil

    /// Creates the socket's directory, accessible only to this user, if the node listens there.
    func createSocketDirectory(for addresses: [APIAddress]) {
        guard addresses.contains(.unix(path: socket)) else { return }
        // If this fails, the server reports the error.
        try? FileManager.default.createDirectory(
            at: URL(fileURLWithPath: socket).deletingLastPathComponent(), withIntermediateDirectories: true,
            attributes: [.posixPermissions: 0o700])
    }
}

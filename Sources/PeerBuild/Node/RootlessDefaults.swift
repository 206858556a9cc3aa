internal import ControlAPI
internal import Foundation
internal import Rootless

extension RootlessError: UserFacing {}

extension UserDirectories {
    /// Those of this process; nil where it uses the machine's directories.
    static let current = apply ? UserDirectories(environment: ProcessInfo.processInfo.environment) : nil

    /// Makes the directory of the socket if a node listens there, for this user alone.
    func createSocketDirectory(for addresses: [APIAddress]) {
        guard addresses.contains(.unix(path: socket)) else { return }
        // If it cannot be made, the server says so.
        try? FileManager.default.createDirectory(
            at: URL(fileURLWithPath: socket).deletingLastPathComponent(), withIntermediateDirectories: true,
            attributes: [.posixPermissions: 0o700])
    }
}

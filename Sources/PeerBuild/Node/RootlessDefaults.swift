internal import Foundation
internal import Rootless

extension RootlessError: UserFacing {}

extension UserDirectories {
    /// Those of this process; nil where it uses the machine's directories.
    static let current = apply ? UserDirectories(environment: ProcessInfo.processInfo.environment) : nil
}

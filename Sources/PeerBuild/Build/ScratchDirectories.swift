internal import Files
internal import Foundation
internal import Glibc
internal import Synchronization

/// Temporary directories that a command removes when it ends.
final class ScratchDirectories: Sendable {
    private let paths = Mutex<[String]>([])

    func make() throws -> String {
        let base = FileManager.default.temporaryDirectory.path
        var template = Array("\(base)/peerbuild-XXXXXX".utf8CString)
        guard mkdtemp(&template) != nil else {
            throw CommandError("cannot create a temporary directory in \(base): \(String(cString: strerror(errno)))")
        }
        let path = String(nulTerminated: template)
        paths.withLock { $0.append(path) }
        return path
    }

    func remove() {
        for path in paths.withLock({ $0 }) { try? FileManager.default.removeItem(atPath: path) }
    }
}

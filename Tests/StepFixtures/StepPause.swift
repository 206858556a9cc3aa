internal import Foundation
internal import Glibc

/// Holds steps until the test lets them continue, on whichever node of this machine they run.
package enum StepPause {
    /// Unique to this process, whose tests run one at a time.
    private static let seconds: String = "\(100_000_000 + getpid())"

    /// The shell command that pauses a step; it prints nothing, and its status is not 0.
    package static let command: String = "sleep \(seconds)"

    /// Ends each pause that has begun, and returns whether there was one.
    @discardableResult
    package static func resume() throws -> Bool {
        let line: Data = Data("sleep\0\(seconds)\0".utf8)
        let paused: [pid_t] = try FileManager.default.contentsOfDirectory(atPath: "/proc").compactMap { pid_t($0) }
            .filter { (try? FileHandle(forReadingAtPath: "/proc/\($0)/cmdline")?.readToEnd()) == line }
        // The shell reports every signal but this one.
        for pid in paused { kill(pid, SIGPIPE) }
        return !paused.isEmpty
    }
}

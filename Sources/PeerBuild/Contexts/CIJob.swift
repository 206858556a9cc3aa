internal import Files
internal import Foundation

/// The process that runs a CI job: the nearest ancestor that was not started with `$CI`, and so has set it.
///
/// The steps of a job are its children, or commands of that shell.
struct CIJob: Sendable {
    private let process: pid_t
    /// Tells the process from a later one with its ID.
    private let startTime: Substring

    /// The job of this process; nil outside CI.
    ///
    /// It is found once, because a background process loses its ancestors.
    static let current = CIJob()

    /// Whether these are the variables of a CI job.
    static func isActive(in environment: [String: String] = ProcessInfo.processInfo.environment) -> Bool {
        !["", "0", "false"].contains(environment["CI"] ?? "")
    }

    /// Tells it from the other jobs on this machine.
    var id: String { "\(process) \(startTime)" }

    private init?() {
        guard Self.isActive() else { return nil }
        var process = getppid()
        // The environment of another user's process cannot be read.
        while Self.read("environ", of: process).split(separator: "\0").contains(where: { $0.hasPrefix("CI=") }),
            let parent = Self.status(of: process)?.parent, parent > 0
        {
            process = parent
        }
        guard let status = Self.status(of: process) else { return nil }
        self.process = process
        startTime = status.startTime
    }

    var hasEnded: Bool { Self.status(of: process)?.startTime != startTime }

    private static func read(_ name: String, of process: pid_t) -> String {
        FileDescriptor.text(at: "/proc/\(process)/\(name)") ?? ""
    }

    /// Reads proc_pid_stat(5); nil if the process has exited.
    static func status(of process: pid_t) -> (parent: pid_t, startTime: Substring)? {
        let fields = read("stat", of: process).split(separator: ")").last?.split(separator: " ") ?? []
        guard fields.count > 19, fields[0] != "Z", let parent = pid_t(fields[1]) else { return nil }
        return (parent, fields[19])
    }
}

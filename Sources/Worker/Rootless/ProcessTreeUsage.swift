internal import Files
internal import Glibc

/// The usage of a process and its descendants, from `/proc`, for a step without a cgroup.
struct ProcessTreeUsage {
    /// Bounds the work of one sample; such a step has no pids limit.
    private static let threadsMax = 4_096

    /// Includes the children that have ended and were waited for.
    private(set) var cpuSeconds = 0.0
    /// The resident memory that no file backs; pages that processes share after a fork count for each.
    private(set) var bytes: Int64 = 0

    init(of root: Int32) {
        var (processes, threads) = (["\(root)"], 0)
        while let pid = processes.popLast(), threads < Self.threadsMax {
            // "PID (NAME) STATE ...", where the name may contain any character, and fields 14 to 17 are the CPU times
            // (proc_pid_stat(5)).
            let status = FileDescriptor.text(at: "/proc/\(pid)/stat")?.utf8.split(separator: UInt8(ascii: ")")).last
            let ticks = Self.words(status.map { String(Substring($0)) }).dropFirst(11).prefix(4)
            cpuSeconds += ticks.compactMap { Double($0) }.reduce(0, +) / Double(sysconf(Int32(_SC_CLK_TCK)))
            // "SIZE RESIDENT SHARED ...", in pages (proc_pid_statm(5)).
            let pages = Self.words(FileDescriptor.text(at: "/proc/\(pid)/statm")).compactMap { Int64($0) }
            if pages.count > 2 { bytes += (pages[1] - pages[2]) * Int64(getpagesize()) }
            for thread in (DirectoryListing.names("/proc/\(pid)/task") ?? []).prefix(Self.threadsMax - threads) {
                threads += 1
                processes += Self.words(FileDescriptor.text(at: "/proc/\(pid)/task/\(thread)/children"))
            }
        }
    }

    private static func words(_ text: String?) -> [String] {
        text?.split(whereSeparator: \.isWhitespace).map(String.init) ?? []
    }
}

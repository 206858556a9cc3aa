/// A control group that may bound this process's memory, of version 2 or 1 (cgroups(7)).
struct MemoryCgroup: Hashable, Sendable {
    private static let mountPoint = "/sys/fs/cgroup"
    static let controller = "memory"
    /// Deepest nesting that is looked at.
    private static let depthMax = 16

    let directory: String
    /// Of the unified hierarchy, version 2.
    let isUnified: Bool

    /// The process's own group and those around it, the innermost first: each of them bounds it.
    ///
    /// `text` is that of `/proc/self/cgroup`. In a container the path may be one of the machine outside; of its groups
    /// only the outermost is there then, which is the container's own.
    static func enclosing(cgroup text: String, controller: String = controller) -> [MemoryCgroup] {
        var unified: [MemoryCgroup] = []
        for line in text.split(separator: "\n") {
            let fields = line.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
            guard fields.count == 3 else { continue }
            // A controller that has a hierarchy of version 1 is none of version 2.
            if fields[1].split(separator: ",").contains(where: { $0 == controller }) {
                return groups(below: mountPoint + "/" + controller, path: fields[2], isUnified: false)
            }
            if fields[0] == "0", fields[1].isEmpty {
                unified = groups(below: mountPoint, path: fields[2], isUnified: true)
            }
        }
        return unified
    }

    /// The group of a path and those around it, the innermost first.
    static func enclosing(path: String, isUnified: Bool) -> [MemoryCgroup] {
        groups(below: isUnified ? mountPoint : mountPoint + "/" + controller, path: path[...], isUnified: isUnified)
    }

    private static func groups(below root: String, path: Substring, isUnified: Bool) -> [MemoryCgroup] {
        // `..` leads to what lies outside of the process's namespace.
        let names = path.split(separator: "/").filter { $0 != ".." }.prefix(depthMax)
        return (0...names.count).reversed().map { depth in
            MemoryCgroup(
                directory: ([root] + names.prefix(depth).map(String.init)).joined(separator: "/"),
                isUnified: isUnified)
        }
    }

    /// Bytes that its processes may have; nil without a limit.
    func limit(_ content: (String) -> String?) -> UInt64? {
        content(directory + (isUnified ? "/memory.max" : "/memory.limit_in_bytes")).flatMap { KernelFile.number($0) }
    }

    /// Bytes that its processes hold and the kernel cannot take back.
    func held(_ content: (String) -> String?) -> UInt64 {
        guard let text = content("\(directory)/memory.stat") else { return 0 }
        let names = isUnified ? ["anon", "shmem"] : ["total_rss", "total_shmem"]
        return names.compactMap { KernelFile.number(named: $0, in: text) }.reduce(0, +)
    }

    /// Bytes that its processes could still get; nil without a limit.
    ///
    /// Pages of files that nobody has used lately count as free: the kernel gives them up before it refuses memory.
    /// `content` gives the text of a file.
    func free(_ content: (String) -> String?) -> UInt64? {
        let (usageFile, pages) =
            isUnified ? ("memory.current", "inactive_file") : ("memory.usage_in_bytes", "total_inactive_file")
        guard let limit = limit(content),
            let usage = content("\(directory)/\(usageFile)").flatMap({ KernelFile.number($0) })
        else { return nil }
        let reclaimable =
            content("\(directory)/memory.stat").flatMap { KernelFile.number(named: pages, in: $0) } ?? 0
        let held = usage - min(usage, reclaimable)
        return limit - min(limit, held)
    }
}

/// The memory of all steps of a node together.
package struct StepMemory: Sendable {
    /// Bytes that running steps hold and the kernel cannot take back.
    let heldBytes: Int64
    /// Those, and the bytes that steps could still get within the machine and all control groups around them.
    let totalBytes: Int64

    /// Asks the kernel.
    ///
    /// `parent` is the control group of the node's steps; it need not exist yet. `content` gives the text of a file.
    /// Nil when the kernel says nothing.
    init?(below parent: String, isUnified: Bool, _ content: (String) -> String?) {
        let groups = MemoryCgroup.enclosing(path: parent, isUnified: isUnified)
        let ours = groups.first?.held(content) ?? 0
        let machine = content("/proc/meminfo").flatMap { KernelFile.memoryAvailable(meminfo: $0) }
        let available = groups.compactMap { group in group.limit(content).map { $0 - min($0, group.held(content)) } }
        guard let free = (available + [machine].compactMap(\.self)).min() else { return nil }
        heldBytes = Int64(clamping: ours)
        totalBytes = Int64(clamping: free + ours)
    }
}

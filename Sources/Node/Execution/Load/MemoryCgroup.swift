/// A cgroup, v2 or v1, that may limit this process's memory (cgroups(7)).
struct MemoryCgroup: Hashable, Sendable {
    private static let mountPoint = "/sys/fs/cgroup"
    static let controller = "memory"
    /// The maximum nesting depth that is examined.
    private static let depthMax = 16

    let directory: String
    /// Whether it belongs to the unified hierarchy, cgroup v2.
    let isUnified: Bool

    /// Returns the process's cgroup and its ancestors, innermost first; each of them limits it.
    ///
    /// `text` is the content of `/proc/self/cgroup`. In a container the path may be that of the host. Only the
    /// outermost cgroup is visible then, and it is the container's own.
    static func enclosing(cgroup text: String, controller: String = controller) -> [MemoryCgroup] {
        var unified: [MemoryCgroup] = []
        for line in text.split(separator: "\n") {
            let fields = line.split(separator: ":", maxSplits: 2, omittingEmptySubsequences: false)
            guard fields.count == 3 else { continue }
            // A controller that is attached to a v1 hierarchy is not available in v2.
            if fields[1].split(separator: ",").contains(where: { $0 == controller }) {
                return groups(below: mountPoint + "/" + controller, path: fields[2], isUnified: false)
            }
            if fields[0] == "0", fields[1].isEmpty {
                unified = groups(below: mountPoint, path: fields[2], isUnified: true)
            }
        }
        return unified
    }

    /// Returns the cgroup at a path and its ancestors, innermost first.
    static func enclosing(path: String, isUnified: Bool) -> [MemoryCgroup] {
        groups(below: isUnified ? mountPoint : mountPoint + "/" + controller, path: path[...], isUnified: isUnified)
    }

    private static func groups(below root: String, path: Substring, isUnified: Bool) -> [MemoryCgroup] {
        // `..` refers to cgroups outside the process's namespace.
        let names = path.split(separator: "/").filter { $0 != ".." }.prefix(depthMax)
        return (0...names.count).reversed().map { depth in
            MemoryCgroup(
                directory: ([root] + names.prefix(depth).map(String.init)).joined(separator: "/"),
                isUnified: isUnified)
        }
    }

    /// Returns the memory limit in bytes; nil if there is none.
    func limit(_ content: (String) -> String?) -> UInt64? {
        content(directory + (isUnified ? "/memory.max" : "/memory.limit_in_bytes")).flatMap { KernelFile.number($0) }
    }

    /// Returns the bytes that its processes use and the kernel cannot reclaim.
    func held(_ content: (String) -> String?) -> UInt64 {
        guard let text = content("\(directory)/memory.stat") else { return 0 }
        let names = isUnified ? ["anon", "shmem"] : ["total_rss", "total_shmem"]
        return names.compactMap { KernelFile.number(named: $0, in: text) }.reduce(0, +)
    }

    /// Returns the bytes that its processes can still allocate; nil without a limit.
    ///
    /// Inactive file pages count as free, because the kernel reclaims them before it refuses memory. `content` returns
    /// the text of a file.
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

/// The combined memory of all steps on a node.
package struct StepMemory: Sendable {
    /// The bytes that the running steps of trusted scopes use and the kernel cannot reclaim.
    let heldBytes: Int64
    /// The bytes that all steps use, plus what they can still allocate within the machine and all enclosing cgroups.
    let totalBytes: Int64
    /// The limit for all untrusted steps; nil if it is not set yet.
    let untrustedBytes: Int64?

    package init(heldBytes: Int64, totalBytes: Int64) {
        self.heldBytes = heldBytes
        self.totalBytes = totalBytes
        untrustedBytes = nil
    }

    /// Reads the values from the kernel; fails if they are unavailable.
    ///
    /// `parent` is the cgroup of the node's steps, and `untrusted` its child for untrusted steps; they need not exist
    /// yet. `limitBytes` is the limit that `parent` will get, or 0. `content` returns the text of a file.
    init?(
        below parent: String, untrusted: String? = nil, isUnified: Bool, limitBytes: Int64? = nil,
        _ content: (String) -> String?
    ) {
        let groups = MemoryCgroup.enclosing(path: parent, isUnified: isUnified)
        let ours = groups.first?.held(content) ?? 0
        let machine = content("/proc/meminfo").flatMap { KernelFile.memoryAvailable(meminfo: $0) }
        let available = groups.compactMap { group in group.limit(content).map { $0 - min($0, group.held(content)) } }
        guard let free = (available + [machine].compactMap(\.self)).min() else { return nil }
        let child = untrusted.flatMap { MemoryCgroup.enclosing(path: $0, isUnified: isUnified).first }
        heldBytes = Int64(clamping: ours - min(ours, child?.held(content) ?? 0))
        untrustedBytes = child?.limit(content).map { Int64(clamping: $0) }
        totalBytes = min(Int64(clamping: free + ours), limitBytes.flatMap { $0 > 0 ? $0 : nil } ?? .max)
    }
}

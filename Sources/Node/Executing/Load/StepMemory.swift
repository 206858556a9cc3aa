/// The memory that the steps of a node may have together.
enum StepMemory {
    /// Bytes that running steps hold and could still get, within the machine and all control groups around them.
    ///
    /// `parent` is the control group of the node's steps; it need not exist yet. `content` gives the text of a file.
    /// Nil when the kernel says nothing.
    static func total(below parent: String, isUnified: Bool, _ content: (String) -> String?) -> Int64? {
        let groups = MemoryGroup.around(path: parent, isUnified: isUnified)
        let ours = groups.first?.held(content) ?? 0
        let machine = content("/proc/meminfo").flatMap { KernelText.memoryAvailable(meminfo: $0) }
        let rooms = groups.compactMap { group in group.limit(content).map { $0 - min($0, group.held(content)) } }
        return (rooms + [machine].compactMap(\.self)).min().map { Int64(clamping: $0 + ours) }
    }
}

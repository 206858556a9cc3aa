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
        let groups = MemoryGroup.around(path: parent, isUnified: isUnified)
        let ours = groups.first?.held(content) ?? 0
        let machine = content("/proc/meminfo").flatMap { KernelText.memoryAvailable(meminfo: $0) }
        let rooms = groups.compactMap { group in group.limit(content).map { $0 - min($0, group.held(content)) } }
        guard let room = (rooms + [machine].compactMap(\.self)).min() else { return nil }
        heldBytes = Int64(clamping: ours)
        totalBytes = Int64(clamping: room + ours)
    }
}

internal import GarbageCollection
internal import Worker

extension NodeSettings.Check {
    /// Less than this starts no container.
    private static let stepMemoryBytesMin: Int64 = 16 << 20
    /// The OCI runtime needs a few processes and threads itself; Linux has no more pids than the upper bound.
    private static let stepPidsRange: ClosedRange<Int64> = 16...4_194_304

    /// Reads how many steps run at once.
    mutating func readSlots(_ result: inout NodeConfiguration) {
        result.slots = slots(.slots)
        result.spareSlots = slots(.spareSlots)
        guard settings.values[.slots]?.origin.hasSuffix(".max-parallelism") == true else { return }
        // A file that was written for buildkitd means it as a hard limit, and 0 as none.
        if result.slots == 0 { result.slots = nil } else if result.spareSlots == nil { result.spareSlots = 0 }
    }

    private mutating func slots(_ key: NodeSettings.Key) -> Int? {
        guard let text = text(key) else { return nil }
        let range = NodeConfiguration.slotsRange
        if let slots = Int(text), range.contains(slots) { return slots }
        fault(key, text, "must be a number from \(range.lowerBound) to \(range.upperBound)")
        return nil
    }

    /// Reads the limits for steps; 0 turns a limit off.
    mutating func readStepLimits(_ result: inout NodeConfiguration) {
        result.disk.step = diskSpace(.stepDisk)
        if let text = text(.stepMemory) {
            if let bytes = SizeArgument(argument: text)?.bytes, bytes == 0 || bytes >= Self.stepMemoryBytesMin {
                result.stepLimits.totalMemoryBytes = bytes
            } else {
                fault(.stepMemory, text, "must be a size of at least \(Self.stepMemoryBytesMin >> 20) MiB, or 0")
            }
        }
        if let text = text(.stepPids) {
            let range = Self.stepPidsRange
            if let count = Int64(text), count == 0 || range.contains(count) {
                result.stepLimits.pids = count
            } else {
                fault(.stepPids, text, "must be a number from \(range.lowerBound) to \(range.upperBound), or 0")
            }
        }
        if let text = text(.stepTimeout) {
            if let seconds = Self.seconds(text) {
                result.stepLimits.timeout = .seconds(seconds)
            } else {
                fault(.stepTimeout, text, "must be a time such as 90m or 12h, or 0")
            }
        }
    }
}

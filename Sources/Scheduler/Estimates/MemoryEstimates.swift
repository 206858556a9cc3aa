/// The memory that steps needed before, by coarse name.
///
/// An estimate rises at once and sinks slowly: too low a one gets steps killed, too high a one only makes them wait.
struct MemoryEstimates: Sendable {
    /// A smaller peak closes this part of the gap.
    private static let sinkingDivisor: Int64 = 4
    /// More than any machine has, and little enough that sums over all running steps cannot overflow.
    private static let bytesMax: Int64 = 1 << 46

    private var bytes: [String: Int64] = [:]
    /// The oldest name first, which is forgotten first.
    private var order: [String] = []

    /// Learns that a step of this name held `peak` bytes at once.
    mutating func record(_ name: String, peak: Int64) {
        let peak = min(max(0, peak), Self.bytesMax)
        if let known = bytes[name] {
            bytes[name] = max(peak, known - (known - peak) / Self.sinkingDivisor)
            return
        }
        bytes[name] = peak
        order.append(name)
        if order.count > RunTimeEstimates.namesMax { bytes[order.removeFirst()] = nil }
    }

    /// Bytes that the step is expected to need; 0 for one that never ran.
    func expected(_ request: SlotRequest) -> Int64 { min(bytes[request.name] ?? 0, request.memoryBytesMax ?? .max) }
}

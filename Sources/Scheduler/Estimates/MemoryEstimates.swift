/// Estimates the peak memory of steps by normalized name.
///
/// An estimate rises at once and decays slowly: an underestimate causes OOM kills, while an overestimate only causes
/// waiting.
struct MemoryEstimates: Sendable {
    /// A lower peak reduces the estimate by the difference divided by this number.
    private static let decayDivisor: Int64 = 4
    /// More than any machine has, but small enough that the sum over all running steps cannot overflow.
    private static let bytesMax: Int64 = 1 << 46

    private var bytes: [String: Int64] = [:]
    /// The names in insertion order; the oldest is evicted first.
    private var order: [String] = []

    /// Records the peak memory of a step, in bytes.
    mutating func record(_ name: String, peak: Int64) {
        let peak = min(max(0, peak), Self.bytesMax)
        if let known = bytes[name] {
            bytes[name] = max(peak, known - (known - peak) / Self.decayDivisor)
            return
        }
        bytes[name] = peak
        order.append(name)
        if order.count > RunTimeEstimates.namesMax { bytes[order.removeFirst()] = nil }
    }

    /// Returns the step's expected peak memory in bytes; 0 if it has never run.
    func expected(_ request: SlotRequest) -> Int64 { min(bytes[request.name] ?? 0, request.memoryBytesMax ?? .max) }
}

internal import Admission

/// Estimates the peak memory of steps by tenant and normalized name.
///
/// An estimate rises at once and decays slowly: an underestimate causes OOM kills, while an overestimate only causes
/// waiting. Clients choose the names, so no tenant uses what another one has measured.
struct MemoryEstimates: Sendable {
    private struct Table: Sendable {
        var bytes: [String: Int64] = [:]
        /// The names in insertion order.
        var order: [String] = []
    }

    /// A lower peak reduces the estimate by the difference divided by this number.
    private static let decayDivisor: Int64 = 4
    /// More than any machine has, but small enough that the sum over all running steps cannot overflow.
    private static let bytesMax: Int64 = 1 << 46

    private var tables: [String: Table] = [:]
    private var count = 0

    /// Records the peak memory of a step, in bytes; the tenant with the most names loses its oldest if there are too many.
    mutating func record(_ name: String, of tenant: String, peak: Int64) {
        let peak = min(max(0, peak), Self.bytesMax)
        if let known = tables[tenant]?.bytes[name] {
            tables[tenant]?.bytes[name] = max(peak, known - (known - peak) / Self.decayDivisor)
            return
        }
        tables[tenant, default: Table()].bytes[name] = peak
        tables[tenant]?.order.append(name)
        count += 1
        guard count > RunTimeEstimates.namesMax,
            let largest = tables.max(by: { ($0.value.order.count, $0.key) < ($1.value.order.count, $1.key) })?.key,
            let oldest = tables[largest]?.order.removeFirst()
        else { return }
        tables[largest]?.bytes[oldest] = nil
        if tables[largest]?.order.isEmpty == true { tables[largest] = nil }
        count -= 1
    }

    /// Returns the step's expected peak memory in bytes; 0 if it has never run.
    func expected(_ request: SlotRequest) -> Int64 {
        min(tables[request.account.tenant]?.bytes[request.name] ?? 0, request.memoryBytesMax ?? .max)
    }
}

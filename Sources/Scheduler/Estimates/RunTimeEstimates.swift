internal import Solver

/// Estimates the run time of steps by normalized name, as an exponentially weighted moving average.
package struct RunTimeEstimates: Sendable {
    /// The weight of the newest sample.
    package static let newestWeight = 0.3
    /// The maximum number of names; the oldest are evicted.
    package static let namesMax = 10_000
    /// Names are truncated to this length.
    private static let charactersMax = 200

    /// The estimates by normalized name.
    private(set) var seconds: [String: Double] = [:]
    private var order: [String] = []

    package init() {}

    /// Records a step's run time in seconds.
    ///
    /// Values out of range, which a peer could send, are ignored.
    package mutating func record(_ name: String, seconds duration: Double) {
        guard duration >= 0, duration <= DurationEstimate.secondsMax else { return }
        if let known = seconds[name] {
            seconds[name] = known + (duration - known) * Self.newestWeight
            return
        }
        seconds[name] = duration
        order.append(name)
        if order.count > Self.namesMax { seconds[order.removeFirst()] = nil }
        precondition(seconds.count == order.count, "\(seconds.count) run times of \(order.count) names")
    }

    /// Returns a step's expected run time, or the default if it has never run.
    package func expected(_ name: String) -> Double { known(name) ?? DurationEstimate.defaultSeconds }

    /// Returns a step's expected run time; nil if it has never run.
    package func known(_ name: String) -> Double? { seconds[name] }

    /// Removes the parts of a step's name that vary between builds: each run of digits becomes `#`, and each run of
    /// whitespace one space.
    package static func normalize(_ name: String) -> String {
        // Fast path for printable ASCII, which needs no Unicode tables.
        guard name.utf8.contains(where: { $0 < 0x20 || $0 > 0x7e }) else {
            var bytes: [UInt8] = []
            bytes.reserveCapacity(min(charactersMax, name.utf8.count))
            let (blank, mark) = (UInt8(ascii: " "), UInt8(ascii: "#"))
            for byte in name.utf8.prefix(charactersMax) {
                let normal = (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(byte) ? mark : byte
                if normal != bytes.last ?? blank || normal != blank && normal != mark { bytes.append(normal) }
            }
            return String(decoding: bytes, as: UTF8.self)
        }
        var result = ""
        var last: Character = " "
        for character in name.prefix(charactersMax) {
            let normal: Character = character.isNumber ? "#" : character.isWhitespace ? " " : character
            if normal == last, normal == " " || normal == "#" { continue }
            result.append(normal)
            last = normal
        }
        return result
    }
}

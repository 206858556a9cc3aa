internal import Solver

/// What steps took before, by coarse name: an exponentially weighted mean, so that it follows change.
package struct RunTimeEstimates: Sendable {
    /// Weight of the newest measurement.
    package static let newestWeight = 0.3
    /// Names that are remembered; the oldest are forgotten.
    package static let namesMax = 10_000
    /// Characters of a name that count.
    private static let charactersMax = 200

    private var seconds: [String: Double] = [:]
    private var order: [String] = []

    package init() {}

    /// Learns that the step with this name took `duration` seconds; what no step takes, from a peer, is ignored.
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

    /// The expected time of a step; the default for one that never ran.
    package func expected(_ name: String) -> Double { known(name) ?? DurationEstimate.defaultSeconds }

    /// The expected time of a step that has run; nil for others.
    package func known(_ name: String) -> Double? { seconds[name] }

    /// A step's name without what changes from build to build: digits become `#`, blanks one.
    package static func coarse(_ name: String) -> String {
        // Most names are printable ASCII, where a byte is a character and Unicode's tables are not needed.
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

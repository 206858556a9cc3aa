/// Parses and formats sizes in bytes, such as `512MB` or `10GiB`.
package enum ByteSize {
    /// The meaning of the suffixes `kB`, `MB`, `GB`, `TB` and `PB`.
    ///
    /// `k`, `KiB` and their like are always powers of 1024.
    package enum Units: Sendable {
        /// Powers of 1024, as in buildkitd.toml, Dockerfiles and Docker's flags (`units.RAMInBytes`).
        case binary
        /// Powers of 1000, as printed by `format`.
        case decimal
    }

    private static let prefixes = ["k", "m", "g", "t", "p"]

    /// Parses a number with an optional, case-insensitive unit.
    ///
    /// Returns nil for other text and for negative sizes.
    package static func parse(_ text: String, units: Units = .binary) -> Int64? {
        let suffix = String(text.reversed().prefix(while: \.isLetter).reversed())
        let unit = suffix.lowercased()
        var digits = text.dropLast(suffix.count)
        if digits.last == " " { digits.removeLast() }
        guard var value = Double(digits) else { return nil }
        if let index = prefixes.firstIndex(where: { [$0, $0 + "b", $0 + "i", $0 + "ib"].contains(unit) }) {
            let base = units == .decimal && unit == prefixes[index] + "b" ? 1_000.0 : 1_024.0
            value *= (0...index).reduce(1.0) { factor, _ in factor * base }
        } else if !unit.isEmpty, unit != "b" {
            return nil
        }
        return value >= 0 ? Int64(exactly: value.rounded(.down)) : nil
    }

    /// Like `parse`, but without a unit it accepts only 0 and numbers from `bareMin`.
    ///
    /// Nobody means a limit of 20 bytes by `20`.
    package static func parseLimit(_ text: String, units: Units = .binary, bareMin: Int64 = 1_000_000) -> Int64? {
        guard text.last?.isLetter != true else { return parse(text, units: units) }
        return parse(text).flatMap { Double(text) == 0 || $0 >= bareMin ? $0 : nil }
    }

    /// Formats a size in powers of 1000, as Docker prints it: `512B`, `1.2MB`.
    package static func format(_ bytes: Int64, fractionDigits: Int = 1) -> String {
        guard bytes >= 1_000 else { return "\(bytes)B" }
        var names = ["kB", "MB", "GB", "TB", "PB"][...]
        var unit: Int64 = 1_000
        while bytes / unit >= 1_000, names.count > 1 {
            unit *= 1_000
            names.removeFirst()
        }
        let scale = (0..<fractionDigits).reduce(Int64(1)) { scale, _ in scale * 10 }
        let scaled = Int64((Double(bytes) / Double(unit / scale)).rounded(.toNearestOrEven))
        return "\(scaled / scale).\(String(scaled % scale, width: fractionDigits))\(names[names.startIndex])"
    }

    /// Formats a limit without rounding, so that `parse` returns the same value: `2MiB`, `1500B`.
    package static func formatExact(_ bytes: Int64) -> String {
        let units: [(size: Int64, name: String)] = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")]
        guard let unit = units.first(where: { bytes >= $0.size && bytes.isMultiple(of: $0.size) }) else {
            return "\(bytes)B"
        }
        return "\(bytes / unit.size)\(unit.name)"
    }
}

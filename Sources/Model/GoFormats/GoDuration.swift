/// Parses and formats durations in the syntax of Go's `time` package, such as `1h30m`, `1.5s` or `300ms`.
package enum GoDuration {
    private static let second: UInt64 = 1_000_000_000
    private static let units: [Substring: UInt64] = [
        "ns": 1, "us": 1_000, "\u{B5}s": 1_000, "\u{3BC}s": 1_000, "ms": 1_000_000, "s": second, "m": 60 * second,
        "h": 3_600 * second,
    ]

    /// Parses the value of a flag, build option or configuration key.
    ///
    /// Accepts Go's syntax and `d` for days of 24 hours, and reads a number alone as seconds. Returns nil for a
    /// negative duration, and for `1h30`, whose last unit is a guess.
    package static func parse(_ text: String) -> Duration? {
        let complete = text.last?.isNumber == true && !text.contains(where: \.isLetter) ? text + "s" : text
        guard let nanoseconds = nanoseconds(complete, allowsDays: true), nanoseconds >= 0 else { return nil }
        return .nanoseconds(nanoseconds)
    }

    /// Parses exactly what `time.ParseDuration` accepts, and with `allowsDays` also the unit `d`.
    ///
    /// Returns nil for other text and beyond ±292 years.
    package static func nanoseconds(_ text: String, allowsDays: Bool = false) -> Int64? {
        var rest = text[...]
        let isNegative = rest.first == "-"
        if isNegative || rest.first == "+" { rest.removeFirst() }
        if rest == "0" { return 0 }
        var total: Int128 = 0
        repeat {
            let whole = rest.removePrefix(while: \.isASCIIDigit)
            var fraction: Substring = ""
            if rest.first == "." {
                rest.removeFirst()
                fraction = rest.removePrefix(while: \.isASCIIDigit)
            }
            let name = rest.removePrefix { !$0.isASCIIDigit && $0 != "." }
            guard !whole.isEmpty || !fraction.isEmpty, let count = UInt64("0" + whole),
                let unit = allowsDays && name == "d" ? 86_400 * second : units[name]
            else { return nil }
            // Go rounds the fraction in this order of operations. The result is written to image configs.
            let digits = fraction.prefix(18)
            let scale = digits.reduce(1.0) { scale, _ in scale * 10 }
            total += Int128(count) * Int128(unit) + Int128(Double(UInt64(digits) ?? 0) * (Double(unit) / scale))
            guard total <= 1 << 63 else { return nil }
        } while !rest.isEmpty
        return Int64(exactly: isNegative ? -total : total)
    }

    /// Formats a duration like Go's `Duration.String`, such as `1m30s` or `24h0m0s`.
    package static func format(nanoseconds: Int64) -> String {
        guard nanoseconds != 0 else { return "0s" }
        let sign = nanoseconds < 0 ? "-" : ""
        let value = nanoseconds.magnitude
        if value < 1_000 { return sign + "\(value)ns" }
        if value < 1_000_000 { return sign + decimal(value, unit: 1_000) + "µs" }
        if value < second { return sign + decimal(value, unit: 1_000_000) + "ms" }
        let minutes = value / second / 60
        let hours = minutes >= 60 ? "\(minutes / 60)h" : ""
        return sign + hours + (minutes > 0 ? "\(minutes % 60)m" : "") + decimal(value % (60 * second), unit: second)
            + "s"
    }

    /// Formats a duration for messages and help texts, without trailing zero units: `1m30s`, `24h`.
    package static func format(_ duration: Duration) -> String {
        var text = format(nanoseconds: Int64(clamping: duration.attoseconds / 1_000_000_000))
        if text.hasSuffix("m0s") { text.removeLast(2) }
        if text.hasSuffix("h0m") { text.removeLast(2) }
        return text
    }

    private static func decimal(_ value: UInt64, unit: UInt64) -> String {
        var fraction = String(value % unit + unit).dropFirst()
        while fraction.last == "0" { fraction.removeLast() }
        return fraction.isEmpty ? "\(value / unit)" : "\(value / unit).\(fraction)"
    }
}

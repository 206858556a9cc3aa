/// A point in time that converts to and from RFC 3339 and HTTP dates, in the proleptic Gregorian calendar.
package struct Timestamp: Sendable, Hashable, Comparable {
    private static let secondsPerDay: Int64 = 86_400
    /// The years 1 to 9999, which RFC 3339 can represent.
    private static let formattableSeconds: ClosedRange<Int64> = -62_135_596_800...253_402_300_799

    /// Seconds since 1970.
    package let seconds: Int64
    /// The fraction of the second, from 0 to 999,999,999.
    package let nanoseconds: UInt32

    package init(seconds: Int64, nanoseconds: UInt32 = 0) {
        self.seconds = seconds
        self.nanoseconds = nanoseconds
    }

    package init(unixNanoseconds: Int64) {
        let (seconds, rest) = unixNanoseconds.flooredDivision(by: 1_000_000_000)
        self.init(seconds: seconds, nanoseconds: UInt32(rest))
    }

    /// Nanoseconds since 1970; nil outside the years 1677 to 2262.
    package var unixNanoseconds: Int64? { Int64(exactly: Int128(seconds) * 1_000_000_000 + Int128(nanoseconds)) }

    package static func < (left: Timestamp, right: Timestamp) -> Bool {
        (left.seconds, left.nanoseconds) < (right.seconds, right.nanoseconds)
    }

    // MARK: RFC 3339

    /// The time in UTC without trailing zeros in the fraction, like Go's `time.RFC3339Nano`.
    ///
    /// Times outside the years 1 to 9999 are clamped.
    package var rfc3339: String {
        var fraction = "." + String(nanoseconds, width: 9)
        while fraction.last == "0" { fraction.removeLast() }
        return dateAndTime + (nanoseconds == 0 ? "" : fraction) + "Z"
    }

    /// The time in UTC with all nine digits of the fraction.
    package var rfc3339FixedWidth: String { dateAndTime + "." + String(nanoseconds, width: 9) + "Z" }

    private var dateAndTime: String {
        let clamped = min(max(seconds, Self.formattableSeconds.lowerBound), Self.formattableSeconds.upperBound)
        let (days, second) = clamped.flooredDivision(by: Self.secondsPerDay)
        let (year, month, day) = Self.date(days: days)
        let time = [second / 3_600, second / 60 % 60, second % 60].map { String($0, width: 2) }.joined(separator: ":")
        return "\(String(year, width: 4))-\(String(month, width: 2))-\(String(day, width: 2))T\(time)"
    }

    /// Parses a time in any zone, such as `2026-01-31T12:00:00.5+01:00`.
    package init?(rfc3339 text: String) {
        var rest = text[...]
        func take(_ characters: String) -> Bool {
            guard let first = rest.first, characters.contains(first) else { return false }
            rest.removeFirst()
            return true
        }
        func number(_ width: Int = 2) -> Int64? {
            let digits = rest.removePrefix(while: \.isASCIIDigit)
            return digits.count == width ? Int64(digits) : nil
        }
        guard let year = number(4), take("-"), let month = number(), take("-"), let day = number(), take("Tt"),
            let hour = number(), take(":"), let minute = number(), take(":"), let second = number(),
            var seconds = Self.seconds(date: (year, month, day), time: (hour, minute, second))
        else { return nil }
        let fraction = take(".") ? rest.removePrefix(while: \.isASCIIDigit) : "0"
        if !take("Zz") {
            let sign: Int64 = rest.first == "-" ? -1 : 1
            guard take("+-"), let hours = number(), take(":"), let minutes = number() else { return nil }
            seconds -= sign * (hours * 3_600 + minutes * 60)
        }
        guard rest.isEmpty, !fraction.isEmpty, let nanoseconds = UInt32((fraction + "00000000").prefix(9)) else {
            return nil
        }
        self.init(seconds: seconds, nanoseconds: nanoseconds)
    }

    // MARK: HTTP dates

    /// Parses the three forms of RFC 9110 §5.6.7.
    ///
    /// Returns nil for times before 1970.
    ///
    /// The forms are `Sun, 06 Nov 1994 08:49:37 GMT`, `Sunday, 06-Nov-94 08:49:37 GMT` and `Sun Nov  6 08:49:37 1994`.
    package init?(httpDate text: String) {
        var words = text.split(separator: " ")
        let hasZone = words.last == "GMT" || words.last == "UTC"
        switch words.count {
        case 6 where hasZone: words = Array(words[1...4])
        case 5: words = [words[2], words[1], words[4], words[3]]
        case 4 where hasZone: words = words[1].split(separator: "-") + [words[2]]
        default: return nil
        }
        let months: [Substring] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]
        guard words.count == 4, let day = Int64(words[0]), let month = months.firstIndex(of: words[1]),
            var year = Int64(words[2])
        else { return nil }
        // As in Go, the two-digit years 69 to 99 belong to the 20th century.
        if words[2].count == 2 { year += year >= 69 ? 1900 : 2000 }
        let time = words[3].split(separator: ":", omittingEmptySubsequences: false).map { Int64($0) ?? -1 }
        guard (1970...9999).contains(year), time.count == 3,
            let seconds = Self.seconds(date: (year, Int64(month) + 1, day), time: (time[0], time[1], time[2]))
        else { return nil }
        self.init(seconds: seconds)
    }

    // MARK: Calendar

    private typealias CivilDate = (year: Int64, month: Int64, day: Int64)

    // Both conversions count from 0000-03-01, so that a leap day ends its year, in eras of 400 years.
    private static let daysBefore1970: Int64 = 719_468
    private static let daysPerEra: Int64 = 146_097

    /// Returns seconds since 1970, or nil if the date or time does not exist.
    ///
    /// A leap second is accepted.
    private static func seconds(date: CivilDate, time: (hour: Int64, minute: Int64, second: Int64)) -> Int64? {
        guard (1...31).contains(date.day), (0..<24).contains(time.hour), (0..<60).contains(time.minute),
            (0...60).contains(time.second)
        else { return nil }
        let (era, yearOfEra) = (date.month <= 2 ? date.year - 1 : date.year).flooredDivision(by: 400)
        let dayOfYear = (153 * ((date.month + 9) % 12) + 2) / 5 + date.day - 1
        let days = era * daysPerEra + yearOfEra * 365 + yearOfEra / 4 - yearOfEra / 100 + dayOfYear - daysBefore1970
        guard self.date(days: days) == date else { return nil }
        return days * secondsPerDay + time.hour * 3_600 + time.minute * 60 + time.second
    }

    private static func date(days: Int64) -> CivilDate {
        let (era, dayOfEra) = (days + daysBefore1970).flooredDivision(by: daysPerEra)
        let yearOfEra = (dayOfEra - dayOfEra / 1_460 + dayOfEra / 36_524 - dayOfEra / 146_096) / 365
        let dayOfYear = dayOfEra - (365 * yearOfEra + yearOfEra / 4 - yearOfEra / 100)
        let monthFromMarch = (5 * dayOfYear + 2) / 153
        let month = (monthFromMarch + 2) % 12 + 1
        return (yearOfEra + era * 400 + (month <= 2 ? 1 : 0), month, dayOfYear - (153 * monthFromMarch + 2) / 5 + 1)
    }
}

extension Int64 {
    /// Divides and rounds down, so that the remainder is never negative.
    fileprivate func flooredDivision(by divisor: Int64) -> (quotient: Int64, remainder: Int64) {
        let (quotient, remainder) = quotientAndRemainder(dividingBy: divisor)
        return remainder < 0 ? (quotient - 1, remainder + divisor) : (quotient, remainder)
    }
}

/// Times of HTTP headers, in the three forms that every reader has to know (RFC 9110 §5.6.7).
package enum HTTPDate {
    private static let months = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"]
    private static let zones: Set<Substring> = ["GMT", "UTC"]

    /// Seconds since 1970 of `Sun, 06 Nov 1994 08:49:37 GMT`, `Sunday, 06-Nov-94 08:49:37 GMT` or
    /// `Sun Nov  6 08:49:37 1994`.
    ///
    /// Nil for other forms, for what no calendar has, and for times before 1970.
    package static func seconds(_ text: String) -> Int64? {
        let words = text.split(separator: " ")
        switch words.count {
        case 6 where zones.contains(words[5]):
            return seconds(day: words[1], month: words[2], year: words[3], clock: words[4])
        case 5: return seconds(day: words[2], month: words[1], year: words[4], clock: words[3])
        case 4 where zones.contains(words[3]):
            let date = words[1].split(separator: "-")
            guard date.count == 3 else { return nil }
            return seconds(day: date[0], month: date[1], year: date[2], clock: words[2])
        default: return nil
        }
    }

    private static func seconds(day: Substring, month: Substring, year: Substring, clock: Substring) -> Int64? {
        let fields = clock.split(separator: ":", omittingEmptySubsequences: false).map { Int64($0) ?? -1 }
        guard let day = Int64(day), let year = fullYear(year),
            let month = months.firstIndex(of: String(month)).map({ Int64($0) + 1 }),
            (1...days(inMonth: month, of: year)).contains(day), fields.count == 3, (0..<24).contains(fields[0]),
            (0..<60).contains(fields[1]), (0...60).contains(fields[2])
        else { return nil }
        return days(year: year, month: month, day: day) * 86_400 + fields[0] * 3600 + fields[1] * 60 + fields[2]
    }

    /// A year from 1970 on; one of two digits is of the 20th century from 69 on, as in Go's `time` package.
    private static func fullYear(_ text: Substring) -> Int64? {
        guard let number = Int64(text) else { return nil }
        let year = text.count == 2 ? number + (number >= 69 ? 1900 : 2000) : number
        return (1970...9999).contains(year) ? year : nil
    }

    private static func days(inMonth month: Int64, of year: Int64) -> Int64 {
        let next = month == 12 ? days(year: year + 1, month: 1, day: 1) : days(year: year, month: month + 1, day: 1)
        return next - days(year: year, month: month, day: 1)
    }

    /// Days since 1970-01-01 of a Gregorian date, years counted from March.
    private static func days(year: Int64, month: Int64, day: Int64) -> Int64 {
        let shiftedYear = month <= 2 ? year - 1 : year
        let shiftedMonth = (month + 9) % 12
        let dayOfYear = (153 * shiftedMonth + 2) / 5 + day - 1
        return shiftedYear * 365 + shiftedYear / 4 - shiftedYear / 100 + shiftedYear / 400 + dayOfYear - 719_468
    }
}

/// The attributes of a cache option, read as Go's `strconv` and `time` read them.
struct CacheAttributes {
    let values: [String: String]

    subscript(name: String) -> String? { values[name] }

    /// The value of a name that has to be there and not empty.
    func required(_ name: String, _ sentence: String, remedy: String) throws(CacheOptionError) -> String {
        guard let value = values[name], !value.isEmpty else { throw .missing(sentence, remedy: remedy) }
        return value
    }

    func flag(_ name: String) throws(CacheOptionError) -> Bool? {
        switch values[name] {
        case nil: return nil
        case "1", "t", "T", "true", "TRUE", "True": return true
        case "0", "f", "F", "false", "FALSE", "False": return false
        case let value?: throw .value(name: name, value: value, remedy: "use true or false")
        }
    }

    func positive(_ name: String) throws(CacheOptionError) -> Int? {
        guard let text = values[name] else { return nil }
        guard let number = Int(text), number > 0 else {
            throw .value(name: name, value: text, remedy: "\(name) must be a positive integer")
        }
        return number
    }

    /// A length of time such as `90s` or `1h30m`.
    func duration(_ name: String) throws(CacheOptionError) -> Duration? {
        guard let text = values[name] else { return nil }
        guard let duration = Self.duration(text) else {
            throw .value(name: name, value: text, remedy: "use a length of time such as 90s, 10m or 24h")
        }
        return duration
    }

    /// Longest time that is accepted, in seconds: 100 years.
    private static let secondsMax = 3.2e9
    private static let units: [Substring: Double] = [
        "ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600,
    ]

    static func duration(_ text: String) -> Duration? {
        guard text != "0" else { return .zero }
        var rest = Substring(text)
        var seconds = 0.0
        guard !rest.isEmpty else { return nil }
        while !rest.isEmpty {
            let digits = rest.prefix { $0.isASCII && $0.isNumber || $0 == "." }
            rest = rest.dropFirst(digits.count)
            let unit = rest.prefix { !($0.isASCII && $0.isNumber || $0 == ".") }
            rest = rest.dropFirst(unit.count)
            guard let number = Double(digits), let factor = units[unit] else { return nil }
            seconds += number * factor
        }
        return seconds <= secondsMax ? .seconds(seconds) : nil
    }
}

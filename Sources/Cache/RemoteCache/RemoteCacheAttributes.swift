internal import GoFormats

/// The attributes of a `--cache-to` or `--cache-from`, with typed accessors.
struct RemoteCacheAttributes {
    let values: [String: String]

    subscript(name: String) -> String? { values[name] }

    /// Returns the value of an attribute that must be present and not empty.
    func required(_ name: String, _ message: String, remedy: String) throws(CacheOptionError) -> String {
        guard let value = values[name], !value.isEmpty else { throw .missing(message, remedy: remedy) }
        return value
    }

    func flag(_ name: String) throws(CacheOptionError) -> Bool? {
        guard let text = values[name] else { return nil }
        guard let flag = GoBool.parse(text) else { throw .value(name: name, value: text, remedy: "use true or false") }
        return flag
    }

    /// Returns a warning for each of the values that BuildKit replaces with the default if they are invalid.
    var ignoredValues: [String] {
        let checks: [(name: String, remedy: String, isValid: (String) -> Bool)] = [
            ("mode", "min or max", { $0.isEmpty || CacheTarget.Mode(rawValue: $0) != nil }),
            ("ignore-error", "true or false", { GoBool.parse($0) != nil }),
            ("use_path_style", "true or false", { GoBool.parse($0) != nil }),
            ("touch_refresh", "a duration such as 24h", { GoDuration.parse($0) != nil }),
        ]
        return checks.compactMap { name, remedy, isValid in
            guard let text = values[name], !isValid(text) else { return nil }
            return "cache attribute \(name)=\(text) is invalid and has no effect; use \(remedy)"
        }
    }

    func positive(_ name: String) throws(CacheOptionError) -> Int? {
        guard let text = values[name] else { return nil }
        guard let number = Int(text), number > 0 else {
            throw .value(name: name, value: text, remedy: "\(name) must be a positive integer")
        }
        return number
    }

    /// Parses a duration such as `90s` or `1h30m`.
    func duration(_ name: String) throws(CacheOptionError) -> Duration? {
        guard let text = values[name] else { return nil }
        guard let duration = GoDuration.parse(text) else {
            throw .value(name: name, value: text, remedy: "use a duration such as 90s, 10m or 24h")
        }
        return duration
    }
}

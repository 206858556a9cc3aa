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

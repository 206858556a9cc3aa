/// Settings of the background scrub; nil is the default.
struct ScrubSettings: Sendable, Hashable {
    /// Bytes per second; 0 turns the scrub off.
    var rate: Int64?
    /// Time between two verifications of the same data.
    var interval: Duration?
}

extension ScrubSettings {
    /// Parses the raw values, and appends a message to `faults` for each invalid one.
    init(_ settings: NodeSettings, faults: inout [String]) {
        if let value = settings.values[.scrubRate], let text = value.texts.last {
            rate = SizeArgument(argument: text)?.bytes
            if rate == nil {
                faults.append("\(value.origin): \"\(text)\" must be bytes per second, such as 16MB, or 0")
            }
        }
        if let value = settings.values[.scrubInterval], let text = value.texts.last {
            interval = DurationArgument(argument: text).map { .nanoseconds($0.nanoseconds) }
            if interval ?? .zero < .seconds(1) {
                faults.append("\(value.origin): \"\(text)\" must be a time of at least 1s, such as 24h")
            }
        }
    }
}

/// Identifies a text of the cluster's settings by its hash.
package struct SettingsID: Hashable, Sendable {
    package let rawValue: UInt64

    /// Fails for zero, which stands for no ID in messages.
    package init?(rawValue: UInt64) {
        guard rawValue != 0 else { return nil }
        self.rawValue = rawValue
    }
}

/// A part of a node's configuration that the cluster's settings can change while the node runs.
package struct LiveSetting<Value: Sendable>: Sendable {
    private let read: @Sendable (SettingsID?) -> Value

    /// `read` returns the value under some settings, or the current value if they are nil or unknown.
    package init(reading read: @escaping @Sendable (SettingsID?) -> Value) { self.read = read }

    /// Creates a setting that never changes.
    package init(_ value: Value) { read = { _ in value } }

    package var current: Value { read(nil) }

    /// The value for a build, which keeps the settings that it has started with.
    package subscript(settings: SettingsID?) -> Value { read(settings) }
}

/// Variables in the order in which they were last set.
struct EnvironmentList: Sendable {
    private(set) var entries: [(key: String, value: String)] = []

    subscript(key: String) -> String? { entries.last { $0.key == key }?.value }

    /// Sets a variable, which moves it to the end.
    mutating func set(_ key: String, _ value: String) {
        entries.removeAll { $0.key == key }
        entries.append((key, value))
    }

    mutating func remove(_ keys: Set<String>) { entries.removeAll { keys.contains($0.key) } }

    /// The variables as `key=value`.
    var texts: [String] { entries.map { $0.key + "=" + $0.value } }

    /// The size of `texts`, and the cost of each entry.
    var bytes: Int { entries.reduce(0) { $0 + $1.key.utf8.count + $1.value.utf8.count + ConversionBudget.stepBytes } }

    var keys: [String] { entries.map(\.key) }
}

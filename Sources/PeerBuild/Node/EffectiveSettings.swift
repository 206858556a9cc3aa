internal import Worker

/// The output of `peerbuild node --check-config`: each setting with its value and its source.
///
/// It is derived from `NodeSettings`, so a new setting appears without a change here.
enum EffectiveSettings {
    static func text(
        _ settings: NodeSettings, _ configuration: NodeConfiguration, slots: Int, files: [String]
    ) -> String {
        // The defaults that differ between machines.
        var defaults = NodeSettings()
        defaults.set(.name, [configuration.name], origin: "default")
        defaults.set(.root, [configuration.root], origin: "default")
        defaults.set(.addr, configuration.addresses.map(\.description), origin: "default")
        defaults.set(.bind, [configuration.bind], origin: "default")
        defaults.set(.slots, ["\(slots)"], origin: "default")
        var values = settings.overriding(defaults).values
        if let proxy = values[.proxyNetwork], proxy.texts == ["true"] {
            values[.networkMode] = .init(texts: [configuration.networkMode.rawValue], origin: proxy.origin)
            values[.entitlement]?.texts.removeAll { $0 == Entitlement.networkHost.rawValue }
        }

        let keys = NodeSettings.Key.allCases.sorted { $0.rawValue < $1.rawValue }
        var lines = ["# Configuration file: " + (files.isEmpty ? "none" : files.joined(separator: ", "))]
        for key in keys {
            guard let value = values[key] else { continue }
            lines.append("\(key.rawValue) = \(value.texts.joined(separator: ", "))  # \(value.origin)")
        }
        for case (let name?, let value) in Mirror(reflecting: settings).children
        where !["values", "remarks"].contains(name) {
            lines += fields(of: value, named: name)
        }
        let unset = keys.filter { values[$0] == nil }.map(\.rawValue).joined(separator: ", ")
        let rest = TextTable.paragraph("At their defaults (docs/cli.md): " + unset, columns: 78)
        return (lines + rest.split(separator: "\n").map { "# " + $0 }).joined(separator: "\n")
    }

    /// One line for each field of a structured setting, such as a registry.
    private static func fields(of value: Any, named name: String) -> [String] {
        let mirror = Mirror(reflecting: value)
        let children = Array(mirror.children)
        switch mirror.displayStyle {
        case .optional?: return children.flatMap { fields(of: $0.value, named: name) }
        case .struct? where !(value is any CustomStringConvertible):
            return children.flatMap { fields(of: $0.value, named: "\(name).\($0.label ?? "")") }
        case .dictionary?:
            return children.flatMap { entry -> [String] in
                let pair = Mirror(reflecting: entry.value).children.map(\.value)
                return fields(of: pair[1], named: "\(name).\"\(pair[0])\"")
            }.sorted()
        case .collection?, .set?:
            var texts = children.compactMap { $0.value as? String }
            guard texts.count == children.count else {
                return children.enumerated().flatMap { fields(of: $1.value, named: "\(name)[\($0)]") }
            }
            if mirror.displayStyle == .set { texts.sort() }
            return texts.isEmpty ? [] : ["\(name) = \(texts.joined(separator: ", "))"]
        default: return ["\(name) = \(value)"]
        }
    }
}

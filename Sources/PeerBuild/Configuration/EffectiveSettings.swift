internal import Authorization
internal import Daemon
internal import GarbageCollection
internal import Registry

/// Formats the output of `peerbuild node --check-config`: a valid configuration file with every setting and its source.
enum EffectiveSettings {
    static func text(_ loaded: LoadedConfiguration) -> String {
        let configuration = loaded.configuration
        var lines = ["# Configuration file: " + (loaded.files.isEmpty ? "none" : loaded.files.joined(separator: ", "))]
        // The top-level keys sort first, as TOML requires.
        let tables = Dictionary(grouping: NodeConfiguration.settings) { split($0.key).table }
        for (table, settings) in tables.sorted(by: { $0.key < $1.key }) {
            if !table.isEmpty { lines += ["", "[\(table)]"] }
            lines += settings.map {
                line($0, in: configuration, source: loaded.values[$0.property]?.origin ?? "default")
            }
        }
        for policy in configuration.disk.policies ?? [] {
            lines += ["", "[[worker.oci.gcpolicy]]"] + NodeConfiguration.gcPolicySettings.map { line($0, in: policy) }
        }
        for rule in configuration.login.rules {
            lines += ["", "[[login.rule]]"] + NodeConfiguration.loginRuleSettings.map { line($0, in: rule) }
        }
        for (host, registry) in configuration.registries.sorted(by: { $0.key < $1.key }) {
            lines += ["", "[registry.\(quoted(host))]"]
            lines += NodeConfiguration.registrySettings.map { line($0, in: registry) }
            let pairs = registry.keyPairs.map { "{ key = \(quoted($0.key)), cert = \(quoted($0.certificate)) }" }
            lines.append("keypair = [\(pairs.joined(separator: ", "))]")
        }
        for (pattern, policy) in configuration.scopes.tables.sorted(by: { "\($0.key)" < "\($1.key)" }) {
            lines += ["", "[scope.\(quoted("\(pattern)"))]"]
            // An empty list can mean something else than an unset one.
            let shown = NodeConfiguration.scopeSettings.filter { !$0.syntax.isList || !$0.texts(policy).isEmpty }
            lines += shown.map { line($0, in: policy) }
        }
        return lines.joined(separator: "\n")
    }

    /// Formats `KEY = VALUE  # SOURCE`, or a comment for a setting without a value.
    private static func line<Root>(_ setting: Setting<Root>, in root: Root, source: String? = nil) -> String {
        let (key, texts) = (split(setting.key).name, setting.texts(root))
        let value: String
        switch (setting.syntax.kind, texts.last) {
        case (.list, _): value = "[\(texts.map(quoted).joined(separator: ", "))]"
        case (.table, _):
            let pairs = texts.map { $0.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false) }
            value = "{\(pairs.map { " " + $0.map(quoted).joined(separator: " = ") }.joined(separator: ",")) }"
        case (_, nil): return "# \(key) is not set" + (setting.defaultDescription.map { " (default: \($0))" } ?? "")
        case (.string, let text?): value = quoted(text)
        case (.integer, let text?), (.boolean, let text?): value = text
        }
        return "\(key) = \(value)" + (source.map { "  # " + $0 } ?? "")
    }

    private static func split(_ key: String) -> (table: String, name: String) {
        guard let dot = key.lastIndex(of: ".") else { return ("", key) }
        return (String(key[..<dot]), String(key[dot...].dropFirst()))
    }

    /// Formats a TOML basic string.
    static func quoted(_ text: some StringProtocol) -> String {
        let escaped = text.unicodeScalars.map { scalar in
            switch scalar {
            case "\"", "\\": "\\\(scalar)"
            case "\0"..."\u{1F}", "\u{7F}": "\\u00\(scalar.value >> 4)\(String(scalar.value & 15, radix: 16))"
            default: String(scalar)
            }
        }
        return "\"\(escaped.joined())\""
    }
}

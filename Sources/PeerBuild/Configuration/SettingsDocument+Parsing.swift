internal import Authorization
internal import ClusterSettings
internal import Daemon
internal import OCI

extension SettingsDocument {
    /// Parses the cluster's settings; `name` appears in messages.
    ///
    /// What is only a warning in a node's file is an error here, because nobody reads the logs of all nodes.
    init(parsing text: String, name: String) throws(ConfigurationError) {
        guard text.utf8.count <= SettingsVersion.textBytesMax else {
            let limit: Int = SettingsVersion.textBytesMax >> 10
            throw ConfigurationError(
                problems: ["\(name) has more than \(limit) KiB; use patterns such as team-* for scopes"], isUsage: true)
        }
        let parsed: SettingValues = try ConfigurationFile.parse(text, path: name, isOfCluster: true)
        self.init()
        let problems: [String] =
            parsed.apply(to: &values)
            + parsed.warnings.map {
                $0.replacing(" and is ignored", with: "").replacing(" are ignored", with: " are not allowed")
            }
        guard problems.isEmpty else { throw ConfigurationError(problems: problems, isUsage: true) }
        let known: [String] =
            NodeConfiguration.settings.compactMap(Self.section(of:)) + [Self.scopeSection, Self.loginRuleSection]
        sections = parsed.tables.intersection(known).union(parsed.registries.keys.map(Self.section(ofRegistry:)))
    }

    /// Returns one line for each section and value that differs from an earlier document, as in a diff.
    func changes(since earlier: SettingsDocument) -> [String] {
        func lines(of document: SettingsDocument) -> Set<String> {
            let values: [String: [String]] = document.values.sharedValues
            let empty: [String] = document.sections.filter { section in
                !values.keys.contains { LocalSettings.isKey($0, in: [section]) }
            }
            return Set(values.map { "\($0) = \(Self.shown($1))" } + empty.map { "\($0) = (the default)" })
        }
        let (old, new): (Set<String>, Set<String>) = (lines(of: earlier), lines(of: self))
        let changed: [(line: String, sign: String)] =
            old.subtracting(new).map { ($0, "-") } + new.subtracting(old).map { ($0, "+") }
        func order(_ change: (line: String, sign: String)) -> String {
            change.line.prefix { $0 != "=" } + (change.sign == "-" ? "0" : "1")
        }
        return changed.sorted { order($0) < order($1) }.map { "\($0.sign) \(Terminal.escaped($0.line))" }
    }

    private static func shown(_ texts: [String]) -> String {
        guard !texts.isEmpty else { return "(none)" }
        let text: String = texts.joined(separator: ", ")
        return text.contains("-----BEGIN")
            ? "(certificates with the hash \(Digest.of(text.utf8).hex.prefix(12)))" : text
    }
}

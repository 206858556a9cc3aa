internal import Authorization
internal import Daemon
internal import Foundation
internal import GarbageCollection
internal import GoFormats
internal import Registry
internal import Rootless
internal import TOMLKit
internal import TextFiles

/// Reads a configuration file: TOML in the format of `buildkitd.toml`, with additional tables such as `[cluster]`.
///
/// It accepts the files that buildkitd accepts, and warns about each key that has no effect (see `BuildkitdKeys`). All
/// errors are reported together, each with its line.
struct ConfigurationFile {
    private typealias Value = any TOMLValueConvertible

    static let systemPath = "/etc/peerbuild/peerbuild.toml"
    /// The settings by the path of their key, such as `["cluster", "slots"]`.
    private static let settings = Dictionary(
        uniqueKeysWithValues: NodeConfiguration.settings.flatMap { setting in
            ([setting.key] + setting.aliases).map { (KeyLines.path(of: $0[...]), setting) }
        })

    /// The tables and keys that restrict clients or builds, and whose names buildkitd does not use for anything else.
    private static let restrictions: [String] =
        NodeConfiguration.scopeSettings.map(\.key) + [
            "scope", "roles", "login", "cluster", "steps", "frontend", "untrusted-nodes", "default-role",
            "allowedRepositories", "no-new-privileges", "networkMode", "proxyNetwork",
        ]

    private let path: String
    private let lines: KeyLines
    private let root: TOMLTable
    /// The position of the table that is being read in its array of tables.
    private var element: Int?
    /// Whether the text is the cluster's settings, in which a key that belongs to one machine is an error.
    private let isOfCluster: Bool
    private var values = SettingValues()
    private var problems: [String] = []

    /// Returns the existing files that a node reads without `--config`.
    ///
    /// Later ones override earlier ones.
    static func defaultPaths(environment: [String: String], asBuildkitd: Bool) -> [String] {
        let names = ["/peerbuild/peerbuild.toml"] + (asBuildkitd ? ["/buildkit/buildkitd.toml"] : [])
        var directories = ["/etc"]
        if UserDirectories.apply {
            // Under systemd, /etc configures the system service. In a container, it configures this node.
            if FileManager.default.fileExists(atPath: "/run/systemd/system") { directories = [] }
            let home = environment["XDG_CONFIG_HOME"].flatMap { $0.hasPrefix("/") ? $0 : nil }
            if let own = home ?? environment["HOME"].map({ $0 + "/.config" }) { directories.append(own) }
        }
        return names.flatMap { name in directories.map { $0 + name } }.filter(FileManager.default.fileExists(atPath:))
    }

    static func read(_ path: String) throws(ConfigurationError) -> SettingValues {
        let text: String
        do { text = try TextFile.read(path) } catch {
            throw ConfigurationError(problems: ["--config: \(error)"], isUsage: error.line != nil)
        }
        return try parse(text, path: path)
    }

    /// Parses TOML text.
    ///
    /// `path` appears in messages.
    static func parse(
        _ text: String, path: String, isOfCluster: Bool = false
    ) throws(ConfigurationError) -> SettingValues {
        let table: TOMLTable
        do { table = try TOMLTable(string: text) } catch {
            let reason = (error as? TOMLParseError).map { "line \($0.source.begin.line): \($0.description)" }
            throw ConfigurationError(problems: ["\(path): \(reason ?? "\(error)")"], isUsage: true)
        }
        var file = ConfigurationFile(path: path, lines: KeyLines(text), root: table, isOfCluster: isOfCluster)
        for (key, value) in entries(table) { file.read(value, at: [key]) }
        file.rejectUnsupportedProtections()
        guard file.problems.isEmpty else { throw ConfigurationError(problems: file.problems, isUsage: true) }
        return file.values
    }

    // MARK: Tables

    /// The worker table that buildkitd would build with.
    private var workerName: String { lookUp(["worker", "oci", "enabled"])?.bool == false ? "containerd" : "oci" }

    private mutating func read(_ value: Value, at key: [String]) {
        // Settings are declared under `worker.oci`, and apply to whichever worker table is in use.
        var declared = key
        if key.count > 1, key[0] == "worker" {
            guard key[1] == workerName else {
                if lookUp(key + ["enabled"])?.bool != false { reportUnknown(key) }
                return
            }
            declared[1] = "oci"
        }
        if let setting = Self.settings[declared] { return set(setting, value, key) }
        values.tables.insert(declared.joined(separator: "."))
        switch declared {
        case ["debug"] where isOfCluster, ["trace"] where isOfCluster, ["worker", "oci", "gcpolicy"] where isOfCluster:
            rejectLocal(key)
        case ["debug"], ["trace"]:
            if value.bool == nil { problems.append("\(origin(key)) must be true or false") }
            if value.bool == true, !isSet(["log", "level"]) { values.set(\.log.level, key, origin: origin(key)) }
        case ["registry"]:
            for (host, value) in table(value, key).map(Self.pairs) ?? [] { readRegistry(value, key + [host]) }
        case ["scope"]:
            for (name, value) in table(value, key).map(Self.pairs) ?? [] { readScope(value, key + [name]) }
        case ["worker", "oci", "gcpolicy"]: readPolicies(value, key)
        case ["login", "rule"]: readLoginRules(value, key)
        case ["worker", "oci", "enabled"]: break
        case _ where Self.settings.keys.contains { $0.starts(with: declared) }:
            for (name, value) in table(value, key).map(Self.entries) ?? [] { read(value, at: key + [name]) }
        default: reportUnknown(key)
        }
    }

    private mutating func set(_ setting: NodeSetting, _ value: Value, _ key: [String]) {
        guard !isOfCluster || SettingsDocument.section(of: setting) != nil else { return rejectLocal(key) }
        values.tables.insert(setting.key)
        guard var texts = items(of: value, setting.syntax, key) else { return }
        if Self.belongsToBuildkitd(key) {
            let translated = BuildkitdKeys.translate(texts, of: setting)
            texts = translated.texts
            if let warning = translated.warning { values.warnings.append("\(origin(key)): \(warning)") }
        }
        values.set(setting.property, texts, origin: origin(key), isFromFile: true)
    }

    private mutating func readRegistry(_ value: Value, _ key: [String]) {
        var registry = RegistryHostConfiguration()
        for (name, value) in table(value, key).map(Self.entries) ?? [] {
            guard name == "keypair" else {
                assign(value, key + [name], to: &registry, NodeConfiguration.registrySettings)
                continue
            }
            if isOfCluster { rejectLocal(key + [name]) }
            for pair in value.array?.map({ $0.table }) ?? [nil] {
                guard let keyFile = pair?["key"]?.string, let certificate = pair?["cert"]?.string else {
                    problems.append("\(origin(key + [name])) must be an array of tables, each with key and cert")
                    continue
                }
                registry.keyPairs.append(.init(key: keyFile, certificate: certificate))
            }
        }
        if registry.mirrors.contains(where: { $0.contains("@") }) {
            values.warnings.append(
                "\(origin(key)): a mirror's user and password are ignored; run `docker login` for it")
            registry.mirrors = registry.mirrors.map { $0.replacing(/^(\w+:\/\/)?[^\/]*@/) { $0.1 ?? "" } }
        }
        values.registries[key[1]] = registry
        if let host = Self.host(meantBy: key[1]), host != key[1] {
            values.warnings.append("\(origin(key)) is the host of no image; did you mean [registry.\"\(host)\"]?")
        } else if Self.host(meantBy: key[1]) == nil {
            values.warnings.append("\(origin(key)) is the host of no image; write a table for each HOST or HOST:PORT")
        }
    }

    /// Returns the name of a registry's table without a scheme, a path or an alias; nil if it has a wildcard.
    private static func host(meantBy name: String) -> String? {
        let host: Substring = name.trimmingPrefix("https://").trimmingPrefix("http://").prefix { $0 != "/" }
        guard !host.isEmpty, !host.contains(where: { $0 == "*" || $0 == "," || $0.isWhitespace }) else { return nil }
        return host == "index.docker.io" ? "docker.io" : String(host)
    }

    private mutating func readScope(_ value: Value, _ key: [String]) {
        guard let pattern = ScopePattern(key[1]) else {
            return problems.append("\(origin(key)) must name a scope, such as shop/main, shop/main/pr-* or /")
        }
        var policy = ScopePolicy()
        for (name, value) in table(value, key).map(Self.pairs) ?? [] {
            assign(value, key + [name], to: &policy, NodeConfiguration.scopeSettings)
        }
        values.scopes[pattern] = policy
    }

    private mutating func readLoginRules(_ value: Value, _ key: [String]) {
        for (index, table) in tables(value, key).enumerated() {
            var rule = LoginRule()
            let known = problems.count
            element = index
            defer { element = nil }
            for (name, value) in Self.pairs(table) {
                assign(value, key + [name], to: &rule, NodeConfiguration.loginRuleSettings)
            }
            if problems.count == known, let problem = rule.problem {
                problems.append("\(path): login.rule number \(index + 1) \(problem)")
            }
            values.loginRules = (values.loginRules ?? []) + [rule]
        }
    }

    private mutating func readPolicies(_ value: Value, _ key: [String]) {
        for table in tables(value, key) {
            var policy = DiskLimits.Policy()
            for (name, value) in Self.entries(table) {
                assign(value, key + [name], to: &policy, NodeConfiguration.gcPolicySettings)
            }
            do throws(FilterError) { _ = try UsageFilter(policy.filters) } catch {
                // Without its filters, the policy would evict more than it should.
                values.warnings.append("\(origin(key + ["filters"])): \(error); this policy is ignored")
                continue
            }
            values.gcPolicies = (values.gcPolicies ?? []) + [policy]
        }
    }

    /// Parses one key of a registry or GC policy table into `root`.
    private mutating func assign<Root>(_ value: Value, _ key: [String], to root: inout Root, _ known: [Setting<Root>]) {
        guard let setting = known.first(where: { ([$0.key] + $0.aliases).contains(key[key.count - 1]) }) else {
            return reportUnknown(key)
        }
        guard !isOfCluster || !setting.syntax.isPath else { return rejectLocal(key) }
        guard var texts = items(of: value, setting.syntax, key) else { return }
        // For buildkitd, a size of zero or a negative duration is no limit.
        if Self.belongsToBuildkitd(key) { texts = BuildkitdKeys.normalize(texts, setting.syntax) }
        problems += setting.apply(texts, to: &root, origin: origin(key))
    }

    /// Returns the texts of a setting's value, or nil after reporting a problem.
    ///
    /// Reports several values, or none, for a key of PeerBuild that takes one; all but the last would be ignored.
    private mutating func items(of value: Value, _ syntax: SettingSyntax, _ key: [String]) -> [String]? {
        guard let texts = texts(value, key) else { return nil }
        guard !syntax.isList, !Self.belongsToBuildkitd(key), value.array != nil || value.table != nil else {
            return value.string == nil ? texts : syntax.items(in: texts)
        }
        problems.append("\(origin(key)) must be \(syntax.expected), and not an array or a table")
        return nil
    }

    // MARK: Unsupported keys

    private static func belongsToBuildkitd(_ key: [String]) -> Bool {
        // Ignoring a misspelled table of restrictions, such as `[scopes]`, would weaken security.
        guard !["scope", "role", "login", "egress"].contains(where: key[0].lowercased().hasPrefix) else { return false }
        return key.count == 1 || BuildkitdKeys.tables.contains(key[0])
    }

    private mutating func rejectLocal(_ key: [String]) {
        let other: String = key.last == "ca" ? "put the certificate's text into ca-pem, or " : ""
        problems.append("\(origin(key)) is not one of the cluster's settings; \(other)set it in the file of each node")
    }

    /// Reports a key that is not a setting: an error in PeerBuild's own tables, and a warning elsewhere.
    private mutating func reportUnknown(_ key: [String]) {
        guard Self.belongsToBuildkitd(key) else { return problems.append("\(origin(key)) is not a known key") }
        guard let name = key.last, BuildkitdKeys.unsupported.contains(name) || name == "containerd" else {
            guard resemblesRestriction(key) else {
                let isHost: Bool = key.count == 3 && key[0] == "registry" && lookUp(key)?.table != nil
                let hint: String = isHost ? #"; quote a host name, as in [registry."docker.io"]"# : ""
                return values.warnings.append("\(origin(key)) is not a known key and is ignored" + hint)
            }
            return problems.append(
                "\(origin(key)) is not a known key, and looks like a restriction that would not apply; correct its "
                    + "spelling or its table, or remove it")
        }
        let isDefault = name == "snapshotter" && ["auto", "overlayfs"].contains(lookUp(key)?.string)
        if isSet(key), !isDefault { values.warnings.append("\(origin(key)) has no effect in PeerBuild") }
    }

    /// Whether an unknown key, or one in its table, is a restriction that is misspelled or in the wrong table.
    private func resemblesRestriction(_ key: [String]) -> Bool {
        // Without `ca`, for example, a node admits every client.
        if key.count > 1, key[0] == "frontend" || key.starts(with: ["grpc", "tls"]) { return true }
        func bare(_ name: String) -> String { name.filter { $0 != "-" && $0 != "_" } }
        var pending: [(String, Value?)] = [(key[key.count - 1], lookUp(key))]
        while let (name, value) = pending.popLast() {
            if Self.restrictions.contains(where: { AssignedScopes.isNearMiss(bare(name), of: bare($0)) }) {
                return true
            }
            pending += value?.table.map(Self.pairs)?.map { ($0.0, Optional($0.1)) } ?? []
        }
        return false
    }

    private mutating func rejectUnsupportedProtections() {
        for (key, feature) in BuildkitdKeys.protections(worker: workerName) where isSet(key) {
            problems.append(
                "\(origin(key)): PeerBuild does not support \(feature), and ignoring this key would weaken security; "
                    + "remove it to run without")
        }
    }

    // MARK: Values

    /// Returns the entries of a table of settings, with the keys in their documented spelling.
    private static func entries(_ table: TOMLTable) -> [(String, Value)] {
        pairs(table).map { (BuildkitdKeys.spelling(of: $0.0), $0.1) }.sorted { $0.0 < $1.0 }
    }

    /// Returns the entries of a table whose keys the user chooses.
    private static func pairs(_ table: TOMLTable) -> [(String, Value)] {
        table.keys.sorted().compactMap { key in table[key].map { (key, $0) } }
    }

    private func lookUp(_ key: [String]) -> Value? {
        var found: Value? = root
        for name in key { found = found?.table.flatMap { Self.entries($0).first { $0.0 == name }?.1 } }
        return found
    }

    private func isSet(_ key: [String]) -> Bool { lookUp(key).map { !Self.isZero($0) } ?? false }

    /// Whether the value is Go's zero value, which buildkitd treats like a missing key.
    private static func isZero(_ value: Value) -> Bool {
        if let table = value.table { return pairs(table).allSatisfy { isZero($0.1) } }
        return value.array?.isEmpty ?? ["", "0", "false"].contains(scalar(value))
    }

    private func origin(_ key: [String]) -> String {
        let line = lines.line(of: key, element: element).map { ":\($0)" } ?? ""
        return "\(path)\(line): \(key.joined(separator: "."))"
    }

    private mutating func table(_ value: Value, _ key: [String]) -> TOMLTable? {
        if let table = value.table { return table }
        problems.append("\(origin(key)) must be a table, written [\(key.joined(separator: "."))]")
        return nil
    }

    /// Returns an array of tables, or none after reporting any other value.
    private mutating func tables(_ value: Value, _ key: [String]) -> [TOMLTable] {
        if let array = value.array, array.allSatisfy({ $0.table != nil }) { return array.compactMap { $0.table } }
        problems.append("\(origin(key)) must be tables, each written [[\(key.joined(separator: "."))]]")
        return []
    }

    /// Converts a scalar, an array of strings, or a table of scalars (as `KEY=VALUE`) to texts.
    private mutating func texts(_ value: Value, _ key: [String]) -> [String]? {
        let texts: [String?] =
            if let array = value.array {
                array.map { $0.string }
            } else if let table = value.table {
                Self.pairs(table).map { name, value in Self.scalar(value).map { "\(name)=\($0)" } }
            } else {
                [Self.scalar(value)]
            }
        if !texts.contains(nil) { return texts.compactMap(\.self) }
        let expected =
            value.table == nil
            ? "be a string, a number or an array of strings" : "have only strings and numbers; quote a key with dots"
        problems.append("\(origin(key)) must \(expected)")
        return nil
    }

    private static func scalar(_ value: Value) -> String? {
        if let number = value.double { return "\(number)" }
        return value.string ?? value.int.map(String.init) ?? value.bool.map(String.init)
    }
}

internal import Authorization
internal import Daemon
internal import GarbageCollection
internal import Registry

/// Unparsed values of settings from one source, such as the flags or a file, or from several merged sources.
struct SettingValues {
    /// Identifies a setting by the property that stores it.
    typealias Property = PartialKeyPath<NodeConfiguration>

    struct Value {
        var texts: [String]
        /// The source for messages, such as `--slots` or `node.toml:12: cluster.slots`.
        ///
        /// Nil for a default.
        var origin: String?
        var isFromFile = false
    }

    /// The address that stands for the sockets inherited from systemd, as in buildkitd.
    static let inheritedAddress = "fd://"
    /// Tables that a source replaces as a whole if it sets any of their keys.
    private static let replacedTables = ["dns.", "cdi.", "http-client."]

    private var values: [Property: Value] = [:]
    /// The parsed `[registry."HOST"]` tables.
    var registries: [String: RegistryHostConfiguration] = [:]
    var scopes: [ScopePattern: ScopePolicy] = [:]
    /// The parsed `[[worker.oci.gcpolicy]]` tables, or nil if there are none.
    var gcPolicies: [DiskLimits.Policy]?
    /// The parsed `[[login.rule]]` tables, or nil if there are none.
    var loginRules: [LoginRule]?
    /// The keys and tables that a file names, also if they are empty.
    var tables: Set<String> = []
    /// Whether the values include those of an `Enrollment`.
    var isEnrolled: Bool = false
    /// Warnings about settings that have no effect.
    var warnings: [String] = []

    init() {}

    /// Reads the settings' environment variables.
    ///
    /// Empty variables are ignored.
    init(environment: [String: String]) {
        for setting in NodeConfiguration.settings {
            guard let variable = setting.variable, let value = environment[variable] else { continue }
            let text: String = SettingSyntax.trimmed(value[...])
            guard !text.isEmpty else { continue }
            let texts: [String] = setting.syntax.items(in: [text], isVariable: true)
            self[setting.property] = Value(texts: texts, origin: variable)
        }
    }

    /// Merges the environment over the file that `config` or `PEERBUILD_CONFIG` names, or else over the default files.
    static func read(
        _ config: String? = nil, environment: [String: String], defaultFiles: [String]
    ) throws(ConfigurationError) -> (values: SettingValues, files: [String]) {
        let files = files(config, environment: environment) ?? defaultFiles
        var values = SettingValues()
        for path in files { values = try ConfigurationFile.read(path).overriding(values) }
        return (SettingValues(environment: environment).overriding(values), files)
    }

    /// Returns the file that `config` or `PEERBUILD_CONFIG` names, if it is not empty; nil for the default files.
    static func files(_ config: String?, environment: [String: String]) -> [String]? {
        (config ?? environment["PEERBUILD_CONFIG"]).map { $0.isEmpty ? [] : [$0] }
    }

    subscript(property: Property) -> Value? {
        get { values[property] }
        set { values[property] = newValue }
    }

    /// Sets a value, unless `texts` is empty.
    mutating func set(_ property: Property, _ texts: [String], origin: String?, isFromFile: Bool = false) {
        if !texts.isEmpty { values[property] = Value(texts: texts, origin: origin, isFromFile: isFromFile) }
    }

    /// Merges two sources.
    ///
    /// The values of this one take precedence.
    func overriding(_ other: SettingValues) -> SettingValues {
        var merged = other
        for table in Self.replacedTables {
            let settings = NodeConfiguration.settings.filter { $0.key.hasPrefix(table) }
            guard settings.contains(where: { self[$0.property] != nil }) else { continue }
            for setting in settings { merged[setting.property] = nil }
        }
        merged.values.merge(values) { $1 }
        merged.registries.merge(registries) { $1 }
        merged.scopes.merge(scopes) { $1 }
        merged.gcPolicies = gcPolicies ?? merged.gcPolicies
        merged.loginRules = loginRules ?? merged.loginRules
        merged.warnings += warnings
        merged.isEnrolled = isEnrolled || other.isEnrolled
        return merged
    }

    /// Parses the values into a configuration, and returns an error for each invalid one.
    func apply(to configuration: inout NodeConfiguration) -> [String] {
        var problems: [String] = []
        for setting in NodeConfiguration.settings {
            guard let value = self[setting.property] else { continue }
            let origin = value.origin ?? setting.flag.map { "--" + $0 } ?? setting.key
            problems += setting.apply(value.texts, to: &configuration, origin: origin)
        }
        configuration.registries = registries
        configuration.scopes.tables = scopes
        configuration.disk.policies = gcPolicies
        configuration.login.rules = loginRules ?? []
        configuration.cluster.isEnrolled = isEnrolled
        return problems
    }

    /// Adds the sockets of systemd's socket activation to the client addresses, in place of the default address.
    mutating func addInheritedSockets(_ addresses: [String]) throws(ConfigurationError) {
        let given = self[\.api.addresses] ?? Value(texts: [])
        let origin = given.origin ?? "--addr"
        guard !addresses.isEmpty else {
            guard given.texts.contains(Self.inheritedAddress) else { return }
            throw ConfigurationError(problems: [
                "\(origin): \"fd://\" needs sockets from systemd, but none were passed; start the node's socket unit"
            ])
        }
        let own = given.texts.filter { $0 != Self.inheritedAddress && !addresses.contains($0) }
        set(
            \.api.addresses, addresses + own, origin: own.isEmpty ? "the socket unit" : origin + " or the socket unit",
            isFromFile: given.isFromFile)
    }
}

/// All problems of a node's configuration.
struct ConfigurationError: Error, Hashable, CustomStringConvertible, UserFacing {
    let problems: [String]
    var isUsage = false

    var description: String { "invalid configuration:\n" + problems.map { "  " + $0 }.joined(separator: "\n") }
}

extension Setting {
    /// Parses and stores a value.
    ///
    /// Returns an error message for each invalid text.
    func apply(_ texts: [String], to root: inout Root, origin: String) -> [String] {
        // A text in PEM form may have a private key.
        assign(texts, &root).map {
            "\(origin): \($0.contains("-----BEGIN") ? "the value" : "\"\($0)\"") must be \(syntax.expected)"
        }
    }
}

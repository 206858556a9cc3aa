internal import Authorization
internal import ClusterModel
internal import ClusterSettings
internal import OCI
internal import Registry

/// The parsed text of a cluster's settings, whose sections replace those of each node's own configuration.
///
/// It has no paths and no secrets, and cannot allow a node an entitlement.
package struct SettingsDocument: Sendable {
    package static let scopeSection: String = "scope"
    package static let loginRuleSection: String = "login.rule"
    package static let roleSection: String = "roles"
    /// The keys that are a section of their own.
    private static let keys: Set<String> = [
        "cluster.certificate-ttl", "cluster.default-platform", "cluster.untrusted-nodes",
        #"frontend."dockerfile.v0".enabled"#, #"frontend."gateway.v0".enabled"#,
        #"frontend."gateway.v0".allowedRepositories"#, "login.address", "login.audience", "login.guest-scope",
        "login.oauth-scopes", "login.session-ttl", "login.ttl", "saved-images.quota", "saved-images.ttl",
        "steps.cache-ttl",
    ]

    /// The defaults, with the values of the document.
    package var values: NodeConfiguration = NodeConfiguration()
    /// The sections that it has, also empty ones.
    package var sections: Set<String> = []

    package init() {}

    /// Returns the section that has a setting; nil for a setting that belongs to one machine.
    package static func section(of setting: NodeSetting) -> String? {
        if setting.key.hasPrefix(roleSection + ".") { return roleSection }
        return keys.contains(setting.key) ? setting.key : nil
    }

    package static func section(ofRegistry host: String) -> String { "registry.\"\(host)\"" }

    /// Returns a node's configuration with the sections of the document in place of its own.
    ///
    /// The node's files for a registry or an issuer stay in use, because the document cannot name any.
    package func applied(to local: NodeConfiguration) -> NodeConfiguration {
        var result: NodeConfiguration = local
        for setting in NodeConfiguration.settings where Self.section(of: setting).map(sections.contains) ?? false {
            setting.copy(values, &result)
        }
        if sections.contains(Self.scopeSection) { result.scopes.tables = values.scopes.tables }
        if sections.contains(Self.loginRuleSection) {
            result.login.rules = values.login.rules.map { Self.adding(filesOf: local.login.rules, to: $0) }
        }
        for (host, var registry) in values.registries {
            if let own = local.registries[host] {
                registry.ca = own.ca
                registry.keyPairs = own.keyPairs
                registry.tlsDirectories = own.tlsDirectories
            }
            result.registries[host] = registry
        }
        return result
    }

    /// A bearer token goes only to the URLs and CAs that the node's own rule names.
    private static func adding(filesOf own: [LoginRule], to rule: LoginRule) -> LoginRule {
        var result: LoginRule = rule
        let issuer: LoginRule.Issuer? = own.map(\.issuer).first {
            $0.url == rule.issuer.url && $0.keysURL == rule.issuer.keysURL
                && $0.authorityText == rule.issuer.authorityText
        }
        result.issuer = issuer ?? rule.issuer
        return result
    }
}

extension NodeConfiguration {
    /// The keys that must be equal in a cluster, but that a node reads only at its start.
    private static let comparedKeys: Set<String> = [
        "cluster.download-cache-mounts", "cluster.share-root-cache-mounts", "cluster.single-branch-cache-mounts",
        "saved-images.registry-names",
    ]
    /// The further keys that a joining machine gets from its signer, with those of the bucket.
    private static let inheritedKeys: Set<String> = [
        "cluster.key-grace", "cluster.local-cache-mounts", "cluster.name", "cluster.packet-limit", "http.pageURL",
    ]
    /// A node with more keys in its scope tables reports one hash for all of them.
    private static let reportedScopeKeysMax: Int = 200

    /// The settings that must be equal in a cluster and do not have their default, by their full keys.
    package var sharedValues: [String: [String]] {
        let shared: [NodeSetting] = Self.settings.filter {
            SettingsDocument.section(of: $0) != nil || Self.comparedKeys.contains($0.key)
        }
        var tables: [[String: [String]]] = [Self.values(of: shared, in: self, defaults: NodeConfiguration())]
        tables += registries.map { host, registry in
            Self.values(
                of: Self.registrySettings, in: registry, defaults: RegistryHostConfiguration(),
                below: SettingsDocument.section(ofRegistry: host) + ".")
        }
        tables += scopes.tables.map { pattern, policy in
            let prefix: String = "\(SettingsDocument.scopeSection).\"\(pattern)\"."
            var values: [String: [String]] = Self.values(
                of: Self.scopeSettings, in: policy, defaults: ScopePolicy(), below: prefix)
            // An empty list allows nothing, and an absent one everything.
            if policy.egress.allow == [] { values[prefix + "egress-allow"] = [] }
            return values
        }
        tables += login.rules.enumerated().map { index, rule in
            Self.values(
                of: Self.loginRuleSettings, in: rule, defaults: LoginRule(),
                below: "\(SettingsDocument.loginRuleSection).\(index + 1).")
        }
        return Dictionary(tables.joined().map { ($0.key, $0.value) }) { $1 }
    }

    /// The settings that a joining machine gets, because the cluster's document cannot have them.
    var inheritedValues: [String: [String]] {
        let inherited: [NodeSetting] = Self.settings.filter {
            Self.comparedKeys.contains($0.key) || Self.inheritedKeys.contains($0.key)
                || $0.key.hasPrefix("cache-bucket.")
        }
        return Self.values(of: inherited, in: self, defaults: NodeConfiguration())
    }

    private static func values<Root>(
        of settings: [Setting<Root>], in root: Root, defaults: Root, below prefix: String = ""
    ) -> [String: [String]] {
        var values: [String: [String]] = [:]
        for setting in settings where !setting.syntax.isPath && setting.texts(root) != setting.texts(defaults) {
            values[prefix + setting.key] = setting.texts(root)
        }
        return values
    }

    /// What the node tells its peers about its own configuration.
    var localSettings: LocalSettings {
        func hash(_ texts: [String]) -> String { String(Digest.of(texts.joined(separator: "\n").utf8).hex.prefix(16)) }
        var values: [String: String] = sharedValues.mapValues(hash)
        let scopeKeys: [String] = values.keys.filter { LocalSettings.isKey($0, in: [SettingsDocument.scopeSection]) }
        if scopeKeys.count > Self.reportedScopeKeysMax {
            let all: [String] = scopeKeys.sorted().map { $0 + (values.removeValue(forKey: $0) ?? "") }
            values[SettingsDocument.scopeSection] = hash(all)
        }
        var exempt: [String] = []
        if login.authorityKey == nil { exempt += ["login", "cluster.certificate-ttl"] }
        if !api.authenticatesClients { exempt.append(SettingsDocument.roleSection) }
        // One node's value holds for all.
        if worker.defaultPlatform == nil { exempt.append("cluster.default-platform") }
        return LocalSettings(values: values, exempt: exempt)
    }
}

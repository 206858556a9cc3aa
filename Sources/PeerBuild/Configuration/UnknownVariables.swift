internal import Daemon
internal import Interfaces

/// Finds the environment variables that look like settings, and are none.
enum UnknownVariables {
    private static let prefix: String = "PEERBUILD_"
    /// The variables of other commands, and the starts of such names, without the prefix.
    private static let others: Set<String> = [
        "CONFIG", "HOST", "CONTEXT", "CONTEXT_DIR", "ID_TOKEN", "CACHE_BUCKET_KEY", "USER_NAMESPACE",
        "BACKGROUND_CLIENT", "TLSCACERT_DATA", "TLSCERT_DATA", "TLSKEY_DATA", "CLIENT_TLSCACERT", "CLIENT_TLSCERT",
        "CLIENT_TLSKEY", "CLIENT_TLSSERVERNAME",
    ]

    /// Returns a warning for each, or a problem if it resembles a restriction, which would not apply.
    static func check(_ environment: [String: String]) -> (warnings: [String], problems: [String]) {
        let settings: [String: NodeSetting] = Dictionary(
            NodeConfiguration.settings.compactMap { setting in setting.variable.map { ($0, setting) } }
        ) { first, _ in first }
        var (warnings, problems): ([String], [String]) = ([], [])
        for (variable, value) in environment.sorted(by: <) where variable.hasPrefix(prefix) && !value.isEmpty {
            let name: String = String(variable.dropFirst(prefix.count))
            guard settings[variable] == nil, !others.contains(name), !isOfService(name) else { continue }
            let flag: String = String(name.lowercased().map { $0 == "_" ? "-" : $0 })
            let names: [String] = settings.keys.map { $0.dropFirst(prefix.count).lowercased() }.sorted()
            let nearest: String? =
                settings.first { $0.value.flag == flag }?.key
                ?? Spelling.nearest(to: name, in: names).map { prefix + $0.uppercased() }
            let text: String =
                "\(variable) is no setting of a node; "
                + (nearest.map { "did you mean \($0)?" } ?? "`peerbuild node --check-config` lists the settings")
            let key: String = nearest.flatMap { settings[$0]?.key } ?? ""
            if key.hasPrefix("roles.") || key.hasSuffix(".untrusted-nodes") {
                problems.append(text)
            } else {
                warnings.append(text)
            }
        }
        return (warnings, problems)
    }

    /// Returns a warning for each variable that resembles one of a client, or a build option that `attributes` lack.
    static func checkClient(_ environment: [String: String], attributes: [String: String]) -> [String] {
        // The list of settings takes a millisecond to make.
        guard environment.keys.contains(where: { $0.hasPrefix(prefix) }) else { return [] }
        let settings: Set<String> = Set(NodeConfiguration.settings.compactMap(\.variable))
        let names: [String] = (others.sorted() + BuildOption.names).map { $0.lowercased() }
        return environment.keys.sorted().compactMap { variable in
            let name: String = String(variable.dropFirst(prefix.count))
            guard variable.hasPrefix(prefix), !settings.contains(variable), !others.contains(name), !isOfService(name),
                attributes["build-arg:" + variable] == nil,
                let nearest = Spelling.nearest(to: name, in: names)?.uppercased()
            else { return nil }
            let flag: String = "--" + nearest.lowercased().replacing("_", with: "-")
            return "\(variable) has no effect; did you mean \(others.contains(nearest) ? prefix + nearest : flag)?"
        }
    }

    /// Whether Kubernetes sets the variable for a Service whose name starts with `peerbuild`.
    private static func isOfService(_ name: String) -> Bool {
        name.contains(/(^|_)(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)?)$/)
    }
}

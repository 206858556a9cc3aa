internal import Daemon
internal import Foundation
internal import GarbageCollection
internal import GoFormats
internal import History
internal import Worker

/// The keys of `buildkitd.toml` and how buildkitd reads their values (BuildKit v0.32, `cmd/buildkitd/config`).
enum BuildkitdKeys {
    /// The tables that buildkitd also has.
    ///
    /// It ignores unknown keys in them.
    static let tables: Set<String> = [
        "log", "grpc", "otel", "cdi", "worker", "registry", "dns", "history", "frontend", "system", "cache",
    ]

    /// Keys and tables for features that a node does not have.
    static let unsupported: Set<String> = [
        "otel", "system", "cache", "ghacache", "debugAddress", "securityDescriptor", "snapshotter", "rootless",
        "cniConfigPath", "cniBinaryPath", "cniPoolSize", "bridgeName", "proxySnapshotterPath",
        "defaultCgroupParent", "stargzSnapshotter", "address", "namespace", "runtime", "apparmor-profile", "selinux",
        "userRemapUnsupported",
    ]

    /// Returns the paths of unsupported keys that affect security.
    ///
    /// `worker` is the name of the worker table in use.
    static func protections(worker: String) -> [(key: [String], feature: String)] {
        [
            (["worker", worker, "apparmor-profile"], "AppArmor profiles"),
            (["worker", worker, "selinux"], "SELinux labels"),
            (["worker", worker, "userRemapUnsupported"], "user remapping (see docs/how-to/deploy/rootless.md)"),
            (["cache", "gha", "verify", "required"], "signed caches"),
            // The name in BuildKit's documentation.
            (["ghacache", "verify", "required"], "signed caches"),
        ]
    }

    private static let spellings: [String: String] = {
        var keys = NodeConfiguration.settings.flatMap { [$0.key] + $0.aliases }
        keys += NodeConfiguration.gcPolicySettings.flatMap { [$0.key] + $0.aliases }
        keys += NodeConfiguration.registrySettings.map(\.key)
        keys += ["debug", "trace", "containerd", "gcpolicy", "keypair", "gha.verify.required"]
        let names = tables.union(unsupported).union(keys.flatMap { KeyLines.path(of: $0[...]) })
        return Dictionary(names.map { ($0.lowercased(), $0) }, uniquingKeysWith: { $1 })
    }()

    /// Returns the documented spelling of a key.
    ///
    /// buildkitd ignores case.
    static func spelling(of key: String) -> String { spellings[key.lowercased()] ?? key }

    /// Translates the value of a buildkitd key to a value of the node's setting.
    ///
    /// No texts means the default. A value that buildkitd rejects is returned unchanged, so that parsing reports it.
    static func translate(_ texts: [String], of setting: NodeSetting) -> (texts: [String], warning: String?) {
        guard let text = texts.last, texts != [""] else { return ([], nil) }
        let isValid = { (text: String) in
            var scratch = NodeConfiguration()
            return setting.assign([text], &scratch).isEmpty
        }
        switch setting.property as SettingValues.Property {
        case \NodeConfiguration.root: return ([text.hasPrefix("/") ? text : URL(fileURLWithPath: text).path], nil)
        case \NodeConfiguration.api.addresses: return (texts.map(address), nil)
        case \NodeConfiguration.log.level:
            let level = text.lowercased()
            return ([["warning": "warn", "fatal": "error", "panic": "error"][level] ?? level], nil)
        case \NodeConfiguration.worker.entitlements:
            return (texts.filter(isValid), texts.first { !isValid($0) }.map { "\"\($0)\" is not an entitlement" })
        case \NodeConfiguration.worker.slots:
            return Int(text) ?? 1 <= 0 ? ([], nil) : clamp(text, to: NodeConfiguration.slotsRange)
        case \NodeConfiguration.history.count: return clamp(text, to: NodeConfiguration.historyEntriesRange)
        case \NodeConfiguration.history.age:
            guard let age = GoDuration.parse(normalize(texts, setting.syntax).last ?? "") else { return (texts, nil) }
            return clamp("\(age.components.seconds)", to: 0...Int(NodeConfiguration.historyAgeMax.components.seconds))
        case \NodeConfiguration.worker.networkMode where text == "cni":
            return (["bridge"], "CNI is not supported; steps get the node's own isolated network")
        case \NodeConfiguration.worker.networkRange where !isValid(text):
            return ([], "\"\(text)\" is not \(setting.syntax.expected); the node chooses an unused one")
        default: return (normalize(texts, setting.syntax), nil)
        }
    }

    /// Applies buildkitd's rules for sizes and durations.
    ///
    /// A size of zero is unset, a percentage is clamped to 100, and a negative duration is zero.
    static func normalize(_ texts: [String], _ syntax: SettingSyntax) -> [String] {
        guard let text = texts.last, syntax.kind == .string else { return texts }
        switch syntax.name {
        case "size" where text.hasSuffix("%"):
            return Int64(text.dropLast()).map { $0 > 0 ? ["\(min(100, $0))%"] : [] } ?? texts
        case "size" where text.isEmpty || ByteSize.parseLimit(text) == 0: return []
        case "duration" where text.isEmpty: return []
        case "duration" where text.hasPrefix("-") && GoDuration.parse(String(text.dropFirst())) != nil: return ["0"]
        default: return texts
        }
    }

    private static func clamp(_ text: String, to range: ClosedRange<Int>) -> (texts: [String], warning: String?) {
        guard let number = Int(text), !range.contains(number) else { return ([text], nil) }
        let nearest = min(range.upperBound, max(range.lowerBound, number))
        return (["\(nearest)"], "\(number) is out of range; the node uses \(nearest)")
    }

    private static func address(_ text: String) -> String {
        if text.hasPrefix("tcp://:") { return "tcp://0.0.0.0" + text.dropFirst("tcp://".count) }
        // A node serves all sockets that it inherits.
        if text.hasPrefix("fd://") { return SettingValues.inheritedAddress }
        guard text.hasPrefix("unix://"), !text.hasPrefix("unix:///") else { return text }
        return "unix://" + URL(fileURLWithPath: String(text.dropFirst("unix://".count))).path
    }
}

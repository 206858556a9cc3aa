internal import ClusterModel
internal import Daemon
internal import Foundation
internal import GarbageCollection
internal import GoFormats
internal import Interfaces
internal import Rootless
internal import Worker

/// Translates buildkitd's command line to node settings.
///
/// Flags that a node also has, or that only a node has, are passed through.
struct BuildkitdArguments {
    /// A directory in the volume of buildx's drivers, which a real buildkitd may have used before.
    static let root =
        (UserDirectories.current.map { String($0.root.dropLast("peerbuild".count)) } ?? "/var/lib/")
        + "buildkit/peerbuild"
    static let systemSocket = "unix:///run/buildkit/buildkitd.sock"
    /// Like buildkitd, a rootless node listens below `XDG_RUNTIME_DIR`.
    static let socket =
        ProcessInfo.processInfo.environment["XDG_RUNTIME_DIR"].flatMap {
            UserDirectories.apply && $0.hasPrefix("/") ? "unix://\($0)/buildkit/buildkitd.sock" : nil
        } ?? systemSocket

    /// Flags for features that a node does not have: first the switches, then those with a value.
    private static let ignoredSwitches: Set<String> = [
        "rootless", "oci-worker-rootless", "save-cache-debug",
    ]
    private static let ignoredOptions: Set<String> = [
        "debugaddr", "group", "otel-socket-path", "oci-worker-snapshotter", "oci-cni-pool-size",
    ]
    /// Flags that correspond to a node's flag, possibly under another name.
    private static let renamed = [
        "oci-worker-labels": "label", "oci-worker-platform": "platform", "oci-worker-net": "network-mode",
        "oci-worker-binary": "runtime", "allow-insecure-entitlement": "allow-insecure-entitlement", "addr": "addr",
    ]
    /// The prefixes of flags that a node cannot honour.
    private static let unsupportedPrefixes = ["oci-", "containerd-"]

    /// The arguments for `peerbuild node`.
    private(set) var passed: [String] = []
    /// The settings from the translated flags, with warnings about those that have no effect.
    private(set) var values = SettingValues()
    private var problems: [String] = []

    /// Parses flags with one or two dashes, and with values after `=` or in the next argument.
    init(_ arguments: [String]) throws(ConfigurationError) {
        var rest = arguments[...]
        while let argument = rest.popFirst() {
            let flag: Substring = argument.drop { $0 == "-" }
            let (name, inline) = flag.cut(at: "=")
            if !argument.hasPrefix("-") || !(readSwitch(name, inline) || readOption(name, inline, &rest)) {
                passed.append(argument.hasPrefix("-") && name.count > 1 ? "--\(flag)" : argument)
            }
        }
        guard problems.isEmpty else { throw ConfigurationError(problems: problems, isUsage: true) }
    }

    /// Returns the defaults of a node that runs as `buildkitd` with these settings.
    static func defaults(for given: SettingValues) -> SettingValues {
        var values = SettingValues()
        values.set(\.root, [root], origin: nil)
        values.set(\.api.addresses, [socket] + [LoadedConfiguration.defaultSocket].filter(canCreate), origin: nil)
        guard given[\.cluster.keyFile] == nil, !given.isEnrolled else { return values }
        // Several standalone builders may share the host's network, so they must not use a fixed port.
        values.set(\.cluster.bind, ["127.0.0.1:0"], origin: nil)
        // As with buildkitd, steps reach the services of their job on localhost. A builder for others keeps them isolated.
        // So does one with a port on loopback, where it could not tell its steps from clients in other containers.
        let isShared = given[\.api.addresses]?.texts.contains { !$0.hasPrefix("unix://") } ?? false
        if !isShared, given.scopes.isEmpty { values.set(\.worker.networkMode, ["host"], origin: nil) }
        return values
    }

    /// A read-only container may have a volume for buildkitd's socket only.
    private static func canCreate(_ socket: String) -> Bool {
        let path = String(socket.trimmingPrefix("unix://"))
        let parents = sequence(first: path) {
            $0 == "/" ? nil : URL(fileURLWithPath: $0).deletingLastPathComponent().path
        }
        return parents.dropFirst().first { access($0, F_OK) == 0 }.map { access($0, W_OK) == 0 } ?? false
    }

    /// Creates the directories of the sockets with their parents, as buildkitd does; the server reports a failure.
    static func createDirectories(for addresses: [APIAddress]) {
        for case .unix(let path) in addresses {
            try? FileManager.default.createDirectory(
                at: URL(fileURLWithPath: path).deletingLastPathComponent(), withIntermediateDirectories: true)
        }
    }

    /// Returns false if buildkitd has no such switch.
    private mutating func readSwitch(_ name: String, _ text: String?) -> Bool {
        let known = [
            "debug", "trace", "oci-worker-gc", "oci-worker-no-process-sandbox", "cdi-disabled", "proxy-network",
        ]
        guard Self.ignoredSwitches.contains(name) || known.contains(name) else { return false }
        guard let isOn = BuildxSyntax.boolean(text ?? "true") else {
            problems.append("--\(name): \"\(text ?? "")\" must be true or false")
            return true
        }
        switch name {
        case "oci-worker-gc": values.set(\.disk.collects, ["\(isOn)"], origin: "--\(name)")
        case "oci-worker-no-process-sandbox": values.set(\.worker.sharesPIDNamespace, ["\(isOn)"], origin: "--\(name)")
        case "proxy-network": values.set(\.worker.requiresProxyNetwork, ["\(isOn)"], origin: "--\(name)")
        case _ where !isOn: break
        case "debug", "trace": values.set(\.log.level, [name], origin: "--\(name)")
        case "cdi-disabled": values.set(\.worker.disablesDevices, ["true"], origin: "--\(name)")
        default: values.warnings.append("--\(name) has no effect in PeerBuild")
        }
        return true
    }

    /// Returns false if the flag is passed to `peerbuild node`.
    private mutating func readOption(_ name: String, _ inline: String?, _ rest: inout ArraySlice<String>) -> Bool {
        guard
            Self.renamed[name] != nil || Self.ignoredOptions.contains(name)
                || Self.unsupportedPrefixes.contains(where: name.hasPrefix)
        else { return false }
        let origin = "--\(name)"
        // An unknown flag may have no value. The next argument is then another flag.
        let text = inline ?? (rest.first?.hasPrefix("-") == false ? rest.removeFirst() : "")
        switch name {
        case _ where Self.ignoredOptions.contains(name): values.warnings.append("\(origin) has no effect in PeerBuild")
        case "oci-worker" where text == "auto" || BuildxSyntax.boolean(text) == true: break
        case "containerd-worker" where text == "auto" || BuildxSyntax.boolean(text) == false: break
        case "oci-worker-gc-keepstorage": readSpace(text, origin: origin)
        case "oci-max-parallelism":
            guard text != "0" else { break }
            values.set(\.worker.slots, [text], origin: origin)
            values.set(\.worker.spareSlots, ["0"], origin: origin)
        default:
            guard let flag = Self.renamed[name],
                let setting = NodeConfiguration.settings.first(where: { $0.flag == flag })
            else {
                problems.append(
                    "\(origin)\(text.isEmpty ? "" : " " + text): not supported by PeerBuild; remove the flag")
                break
            }
            let texts = setting.syntax.items(in: [text])
            if text.isEmpty { problems.append("\(origin) needs a value") }
            values.set(setting.property, (values[setting.property]?.texts ?? []) + texts, origin: origin)
        }
        return true
    }

    /// Parses `RESERVED[,FREE[,MAXIMUM]]` in megabytes.
    ///
    /// An empty part or 0 sets nothing.
    private mutating func readSpace(_ text: String, origin: String) {
        let parts = text.split(separator: ",", maxSplits: 2, omittingEmptySubsequences: false)
        let limits: [SettingValues.Property] = [\.disk.reserved, \.disk.minimumFree, \.disk.maximum]
        for (key, part) in zip(limits, parts) where !part.isEmpty {
            guard let megabytes = UInt32(part) else {
                return problems.append("\(origin): \"\(text)\" must be RESERVED[,FREE[,MAXIMUM]] in megabytes")
            }
            if megabytes > 0 { values.set(key, ["\(Int64(megabytes) * 1_000_000)"], origin: origin) }
        }
    }
}

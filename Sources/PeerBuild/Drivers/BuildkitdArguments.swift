internal import Worker

/// The command line of buildkitd, in a node's terms.
///
/// Flags that both have, and those that only a node has, pass as they are.
struct BuildkitdArguments {
    /// A place inside the volume that the drivers of buildx keep, which a real buildkitd may have used before.
    static let root = "/var/lib/buildkit/peerbuild"
    static let socket = "unix:///run/buildkit/buildkitd.sock"

    /// Flags that tune parts which a node does not have: those without a value, and those with one.
    private static let idleSwitches: Set<String> = [
        "rootless", "oci-worker-rootless", "save-cache-debug",
    ]
    private static let idleOptions: Set<String> = [
        "debugaddr", "group", "otel-socket-path", "oci-worker-snapshotter", "oci-cni-pool-size",
    ]
    /// Flags that are a setting of the node under another name.
    private static let renamed: [String: NodeSettings.Key] = [
        "oci-worker-labels": .label, "oci-worker-platform": .platform, "oci-worker-net": .networkMode,
        "oci-worker-binary": .runtime, "allow-insecure-entitlement": .entitlement, "addr": .addr,
    ]
    /// Flags whose meaning a node cannot give, by their beginning.
    private static let refused = ["oci-", "containerd-", "proxy-network"]

    /// The arguments for `peerbuild node`.
    private(set) var passed: [String] = []
    /// What the other flags say; its remarks name those without effect.
    private(set) var settings = NodeSettings()
    private var faults: [String] = []

    /// Reads flags with one dash or two, and values behind `=` or as the next argument.
    init(_ arguments: [String]) throws(NodeConfigurationError) {
        var rest = arguments[...]
        while let argument = rest.popFirst() {
            let parts = argument.drop { $0 == "-" }.split(
                separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            let (name, inline) = (String(parts[0]), parts.dropFirst().first.map(String.init))
            if !argument.hasPrefix("-") || !(readSwitch(name, inline) || readOption(name, inline, &rest)) {
                passed.append(
                    argument.hasPrefix("-") && name.count > 1 ? "--" + parts.joined(separator: "=") : argument)
            }
        }
        guard faults.isEmpty else { throw NodeConfigurationError(faults: faults, isUsage: true) }
    }

    /// What holds unless flags, environment or file say otherwise.
    static func defaults(hasKey: Bool) -> NodeSettings {
        var settings = NodeSettings()
        settings.set(.root, [root], origin: "--root")
        settings.set(.addr, [socket, NodeConfiguration.defaultSocket], origin: "--addr")
        // Lone builders may share the machine's network.
        if !hasKey { settings.set(.bind, ["127.0.0.1:0"], origin: "--bind") }
        return settings
    }

    /// False if buildkitd has no such flag without a value.
    private mutating func readSwitch(_ name: String, _ text: String?) -> Bool {
        let known = ["debug", "trace", "oci-worker-gc", "oci-worker-no-process-sandbox", "cdi-disabled"]
        guard Self.idleSwitches.contains(name) || known.contains(name) else { return false }
        guard let isOn = BuildxSyntax.boolean(text ?? "true") else {
            faults.append("--\(name): \"\(text ?? "")\" must be true or false")
            return true
        }
        switch name {
        case "oci-worker-gc": settings.set(.collects, ["\(isOn)"], origin: "--\(name)")
        case "oci-worker-no-process-sandbox": settings.set(.noProcessSandbox, ["\(isOn)"], origin: "--\(name)")
        case _ where !isOn: break
        case "debug", "trace": settings.set(.logLevel, [name], origin: "--\(name)")
        case "cdi-disabled":
            settings.devices = CDISettings()
            settings.devices?.directories = []
        default: settings.remarks.append("--\(name) has no effect in PeerBuild")
        }
        return true
    }

    /// False if the flag is for `peerbuild node` to read.
    private mutating func readOption(_ name: String, _ inline: String?, _ rest: inout ArraySlice<String>) -> Bool {
        guard
            Self.renamed[name] != nil || Self.idleOptions.contains(name) || Self.refused.contains(where: name.hasPrefix)
        else { return false }
        let origin = "--\(name)"
        // An unknown flag may have no value, and the next argument is a flag then.
        let text = inline ?? (rest.first?.hasPrefix("-") == false ? rest.removeFirst() : "")
        switch name {
        case _ where Self.idleOptions.contains(name): settings.remarks.append("\(origin) has no effect in PeerBuild")
        case "oci-worker" where text == "auto" || BuildxSyntax.boolean(text) == true: break
        case "containerd-worker" where text == "auto" || BuildxSyntax.boolean(text) == false: break
        case "oci-worker-gc-keepstorage": readSpace(text, origin: origin)
        case "oci-max-parallelism":
            guard text != "0" else { break }
            settings.set(.slots, [text], origin: origin)
            settings.set(.spareSlots, ["0"], origin: origin)
        default:
            guard let key = Self.renamed[name] else {
                faults.append(
                    "\(origin)\(text.isEmpty ? "" : " " + text): PeerBuild cannot do this; leave the flag out")
                break
            }
            let texts = key.isList ? text.split(separator: ",").map(String.init) : [text]
            if text.isEmpty { faults.append("\(origin) needs a value") }
            settings.set(key, (settings.values[key]?.texts ?? []) + texts, origin: origin)
        }
        return true
    }

    /// Reads `RESERVED[,FREE[,MAXIMUM]]` in megabytes; an empty part or 0 sets nothing.
    private mutating func readSpace(_ text: String, origin: String) {
        let parts = text.split(separator: ",", maxSplits: 2, omittingEmptySubsequences: false)
        for (key, part) in zip([NodeSettings.Key.cacheReserved, .cacheFreeMin, .cacheMax], parts) where !part.isEmpty {
            guard let megabytes = UInt32(part) else {
                return faults.append("\(origin): \"\(text)\" must be RESERVED[,FREE[,MAXIMUM]] in megabytes")
            }
            if megabytes > 0 { settings.set(key, ["\(Int64(megabytes) * 1_000_000)"], origin: origin) }
        }
    }
}

internal import DiskAccount
internal import Foundation
internal import TOMLKit
internal import Worker

/// The `--config` file: TOML in the shape of `buildkitd.toml`, with a `[cluster]` part.
///
/// Every key must be known; all faults are reported at once, each with its line.
struct ConfigurationFile {
    private let path: String
    private let lines: KeyLines
    private var idleKeys: Set<String> = []
    private var settings = NodeSettings()
    private var faults: [String] = []

    /// Reads settings from TOML text; `path` is for messages, and `idleKeys` such as `grpc.uid` get a remark, no fault.
    static func settings(
        in text: String, path: String, idleKeys: Set<String> = []
    ) throws(NodeConfigurationError) -> NodeSettings {
        let table: TOMLTable
        do { table = try TOMLTable(string: text) } catch {
            throw NodeConfigurationError(faults: ["\(path): \(Self.reason(error))"])
        }
        var file = ConfigurationFile(path: path, lines: KeyLines(text))
        file.idleKeys = idleKeys
        file.readRoot(table)
        guard file.faults.isEmpty else { throw NodeConfigurationError(faults: file.faults) }
        return file.settings
    }

    private init(path: String, lines: KeyLines) {
        self.path = path
        self.lines = lines
    }

    private static func reason(_ error: any Error) -> String {
        guard let error = error as? TOMLParseError else { return "\(error)" }
        return "line \(error.source.begin.line): \(error.description)"
    }

    // MARK: Sections

    private mutating func readRoot(_ table: TOMLTable) {
        for (key, value) in Self.entries(table) {
            switch key {
            case "root": set(.root, value, [key])
            case "debug": setFlag(value, [key]) { if $0 { $1.set(.logLevel, ["debug"], origin: $2) } }
            case "provenanceEnvDir": set(.provenanceDirectory, value, [key])
            case "insecure-entitlements": set(.entitlement, value, [key])
            case "log": section(value, [key], ["level": .logLevel, "format": .logFormat])
            case "http": section(value, [key], ["address": .http, "pageURL": .pageURL])
            case "grpc": readGRPC(value)
            case "worker": readWorker(value)
            case "registry": readRegistries(value)
            case "cdi": readDevices(value)
            case "transfer": section(value, [key], ["rate-limit": .rateLimit, "max-serving": .servingMax])
            case "steps":
                section(
                    value, [key],
                    [
                        "memory-total": .stepMemory, "disk-limit": .stepDisk, "pids-limit": .stepPids,
                        "timeout": .stepTimeout,
                    ])
            case "scrub": section(value, [key], ["rate": .scrubRate, "interval": .scrubInterval])
            case "history": section(value, [key], ["maxAge": .historyAge, "maxEntries": .historyEntries])
            case "cluster":
                section(
                    value, [key],
                    [
                        "name": .clusterName, "node-name": .name, "bind": .bind, "advertise": .advertise,
                        "join": .join, "key-file": .clusterKeyFile, "key-grace": .keyGrace,
                        "drain-timeout": .drainLimit, "min-copies": .copiesMin, "min-copies-cost": .copiedCostMin,
                        "slots": .slots, "labels": .label, "map-budget": .mapBudget, "mdns": .mdns,
                        "context-copies": .copiesContexts, "local-cache-mounts": .localCacheMount,
                        "packet-limit": .packetLimit, "spare-slots": .spareSlots,
                    ])
            default: unknown([key])
            }
        }
    }

    private mutating func readGRPC(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["grpc"]) else { return }
        for (key, value) in Self.entries(table) {
            switch key {
            case "address": set(.addr, value, ["grpc", key])
            case "insecure": set(.insecure, value, ["grpc", key])
            case "tls": section(value, ["grpc", key], ["ca": .authority, "cert": .certificate, "key": .key])
            default: unknown(["grpc", key])
            }
        }
    }

    private mutating func readWorker(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["worker"]) else { return }
        for (key, value) in Self.entries(table) {
            guard key == "oci" else {
                unknown(["worker", key])
                continue
            }
            for (name, value) in value.table.map(Self.entries) ?? [] where name == "gcpolicy" {
                readPolicies(value, ["worker", key, name])
            }
            section(
                value, ["worker", key],
                [
                    "gc": .collects, "gckeepstorage": .cacheReserved, "reservedSpace": .cacheReserved,
                    "minFreeSpace": .cacheFreeMin,
                    "platforms": .platform, "labels": .label, "max-parallelism": .slots, "binary": .runtime,
                    "maxUsedSpace": .cacheMax, "no-new-privileges": .noNewPrivileges,
                    "networkMode": .networkMode, "bridgeSubnet": .networkRange, "noProcessSandbox": .noProcessSandbox,
                ], elsewhere: ["gcpolicy"])
        }
    }

    /// The rules of collections, in the order in which they are followed.
    private mutating func readPolicies(_ value: any TOMLValueConvertible, _ place: [String]) {
        guard let array = value.array, array.allSatisfy({ $0.table != nil }) else {
            faults.append("\(origin(place)) must be tables, each written [[\(place.joined(separator: "."))]]")
            return
        }
        settings.policies = array.compactMap { $0.table }.map { readPolicy($0, place) }
    }

    private mutating func readPolicy(_ table: TOMLTable, _ place: [String]) -> DiskLimits.Policy {
        var policy = DiskLimits.Policy()
        for (key, value) in Self.entries(table) {
            let place = place + [key]
            switch key {
            case "all": policy.takesAll = boolValue(value, place) ?? false
            case "filters":
                policy.filters = stringValues(value, place) ?? []
                do throws(UsageFilterError) { _ = try UsageFilter.parseUsage(policy.filters) } catch {
                    faults.append("\(origin(place)): \(error)")
                }
            case "keepDuration": policy.keepDuration = duration(value, place)
            // The older name of the same.
            case "reservedSpace", "keepBytes": policy.reserved = diskSpace(value, place)
            case "maxUsedSpace": policy.maximum = diskSpace(value, place)
            case "minFreeSpace": policy.minimumFree = diskSpace(value, place)
            default: unknown(place)
            }
        }
        return policy
    }

    private mutating func diskSpace(_ value: any TOMLValueConvertible, _ place: [String]) -> DiskSpace? {
        let text = Self.scalar(value) ?? ""
        let space = DiskSpace(argument: text)
        if space == nil { faults.append("\(origin(place)): \"\(text)\" \(DiskSpace.expected)") }
        return space
    }

    /// Nanoseconds; a bare number is seconds.
    private mutating func duration(_ value: any TOMLValueConvertible, _ place: [String]) -> Int64 {
        let text = Self.scalar(value) ?? ""
        let seconds = Int64(text) == nil ? text : text + "s"
        if let duration = DurationArgument(argument: seconds) { return duration.nanoseconds }
        faults.append("\(origin(place)): \"\(text)\" must be a time such as 48h, or a number of seconds")
        return 0
    }

    private mutating func readDevices(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["cdi"]) else { return }
        var devices = DeviceSettings()
        var isDisabled = false
        for (key, value) in Self.entries(table) {
            let place = ["cdi", key]
            switch key {
            case "disabled": isDisabled = boolValue(value, place) ?? false
            case "specDirs": devices.directories = stringValues(value, place) ?? []
            case "autoAllowed": devices.allowed = Set(stringValues(value, place) ?? [])
            default: unknown(place)
            }
        }
        if isDisabled { devices.directories = [] }
        settings.devices = devices
    }

    private mutating func readRegistries(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["registry"]) else { return }
        for (host, value) in Self.entries(table) {
            guard let entry = tableValue(value, ["registry", host]) else { continue }
            var registry = RegistrySettings()
            for (key, value) in Self.entries(entry) {
                let place = ["registry", host, key]
                switch key {
                case "http": registry.isHTTP = boolValue(value, place) ?? false
                case "insecure": registry.isInsecure = boolValue(value, place) ?? false
                case "mirrors": registry.mirrors = stringValues(value, place) ?? []
                case "ca": registry.authorities = stringValues(value, place) ?? []
                default: unknown(place)
                }
            }
            settings.registries[host] = registry
        }
    }

    /// A table in which every key sets one thing, but those that are read `elsewhere`.
    private mutating func section(
        _ value: any TOMLValueConvertible, _ place: [String], _ keys: [String: NodeSettings.Key],
        elsewhere: Set<String> = []
    ) {
        guard let table = tableValue(value, place) else { return }
        for (key, value) in Self.entries(table) where !elsewhere.contains(key) {
            if let target = keys[key] { set(target, value, place + [key]) } else { unknown(place + [key]) }
        }
    }

    // MARK: Values

    private static func entries(_ table: TOMLTable) -> [(String, any TOMLValueConvertible)] {
        table.keys.sorted().compactMap { key in table[key].map { (key, $0) } }
    }

    private func origin(_ place: [String]) -> String {
        let line = lines.line(of: place).map { ":\($0)" } ?? ""
        return "\(path)\(line): \(place.joined(separator: "."))"
    }

    private mutating func unknown(_ place: [String]) {
        guard !idleKeys.contains(place.joined(separator: ".")) else {
            return settings.remarks.append("\(origin(place)) has no effect in PeerBuild")
        }
        faults.append("\(origin(place)) is not a known key")
    }

    private mutating func set(_ key: NodeSettings.Key, _ value: any TOMLValueConvertible, _ place: [String]) {
        guard let texts = stringValues(value, place) else { return }
        settings.set(key, texts, origin: origin(place))
    }

    private mutating func setFlag(
        _ value: any TOMLValueConvertible, _ place: [String], _ apply: (Bool, inout NodeSettings, String) -> Void
    ) {
        guard let flag = boolValue(value, place) else { return }
        apply(flag, &settings, origin(place))
    }

    private mutating func tableValue(_ value: any TOMLValueConvertible, _ place: [String]) -> TOMLTable? {
        if let table = value.table { return table }
        faults.append("\(origin(place)) must be a table, written [\(place.joined(separator: "."))]")
        return nil
    }

    private mutating func boolValue(_ value: any TOMLValueConvertible, _ place: [String]) -> Bool? {
        if let flag = value.bool { return flag }
        faults.append("\(origin(place)) must be true or false")
        return nil
    }

    /// A text, number or flag; an array of texts; or a table as KEY=VALUE texts.
    private mutating func stringValues(_ value: any TOMLValueConvertible, _ place: [String]) -> [String]? {
        if let array = value.array {
            let texts = array.map { $0.string }
            if texts.allSatisfy({ $0 != nil }) { return texts.compactMap { $0 } }
        } else if let table = value.table {
            let pairs = Self.entries(table).map { key, value in value.string.map { "\(key)=\($0)" } }
            if pairs.allSatisfy({ $0 != nil }) { return pairs.compactMap { $0 } }
        } else if let text = Self.scalar(value) {
            return [text]
        }
        faults.append("\(origin(place)) must be a string, a number or an array of strings")
        return nil
    }

    private static func scalar(_ value: any TOMLValueConvertible) -> String? {
        value.string ?? value.int.map(String.init) ?? value.bool.map(String.init)
    }
}

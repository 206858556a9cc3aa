internal import GarbageCollection
internal import Foundation
internal import GoFormats
internal import HTTP
internal import Registry
internal import TOMLKit
internal import Worker

/// The `--config` file: TOML in the shape of `buildkitd.toml`, with a `[cluster]` part.
///
/// A file that buildkitd accepts is accepted, with a warning for each key that has no effect (`BuildkitdKeys`). All faults are
/// reported at once, each with its line.
struct ConfigurationFile {
    private let path: String
    private let lines: KeyLines
    private let root: TOMLTable
    private var settings = NodeSettings()
    private var faults: [String] = []

    /// Reads settings from TOML text; `path` is for messages.
    static func settings(in text: String, path: String) throws(NodeConfigurationError) -> NodeSettings {
        let table: TOMLTable
        do { table = try TOMLTable(string: text) } catch {
            throw NodeConfigurationError(faults: ["\(path): \(Self.reason(error))"], isUsage: true)
        }
        var file = ConfigurationFile(path: path, lines: KeyLines(text), root: table)
        file.readRoot(table)
        file.refuseProtections()
        guard file.faults.isEmpty else { throw NodeConfigurationError(faults: file.faults, isUsage: true) }
        return file.settings
    }

    private init(path: String, lines: KeyLines, root: TOMLTable) {
        self.path = path
        self.root = root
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
            case "debug", "trace":
                guard boolValue(value, [key]) == true, !isSet(["log", "level"]) else { continue }
                settings.set(.logLevel, [key], origin: origin([key]))
            case "proxyNetwork": set(.proxyNetwork, value, [key])
            case "frontend": readFrontends(value)
            case "provenanceEnvDir": set(.provenanceDirectory, value, [key])
            case "insecure-entitlements": set(.entitlement, value, [key])
            case "log": section(value, [key], ["level": .logLevel, "format": .logFormat])
            case "http": section(value, [key], ["address": .http, "pageURL": .pageURL])
            case "grpc": readGRPC(value)
            case "worker": readWorker(value)
            case "registry": readRegistries(value)
            case "http-client": readHTTPClient(value)
            case "dns": readDNS(value)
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
                        "seed-timeout": .seedTimeout, "placement-timeout": .placementTimeout,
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
            case "uid": set(.socketUser, value, ["grpc", key])
            case "gid": set(.socketGroup, value, ["grpc", key])
            case "insecure": set(.insecure, value, ["grpc", key])
            case "tls": section(value, ["grpc", key], ["ca": .authority, "cert": .certificate, "key": .key])
            default: unknown(["grpc", key])
            }
        }
    }

    private mutating func readFrontends(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["frontend"]) else { return }
        for (key, value) in Self.entries(table) {
            let place = ["frontend", key]
            switch key {
            case "dockerfile.v0": section(value, place, ["enabled": .dockerfileFrontend])
            case "gateway.v0":
                section(value, place, ["enabled": .gatewayFrontend, "allowedRepositories": .frontendRepository])
            default: unknown(place)
            }
        }
    }

    /// The worker table that applies: the one that buildkitd would build with.
    private var workerName: String { lookUp(["worker", "oci", "enabled"])?.bool == false ? "containerd" : "oci" }

    private mutating func readWorker(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["worker"]) else { return }
        for (key, value) in Self.entries(table) {
            guard key == workerName else {
                if lookUp(["worker", key, "enabled"])?.bool != false { unknown(["worker", key]) }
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
                ], elsewhere: ["gcpolicy", "enabled"])
        }
    }

    /// The rules of collections, in the order in which they are followed.
    private mutating func readPolicies(_ value: any TOMLValueConvertible, _ place: [String]) {
        guard let array = value.array, array.allSatisfy({ $0.table != nil }) else {
            faults.append("\(origin(place)) must be tables, each written [[\(place.joined(separator: "."))]]")
            return
        }
        let policies = array.compactMap { $0.table }.compactMap { readPolicy($0, place) }
        settings.policies = policies.isEmpty ? nil : policies
    }

    /// Nil for a policy whose filters cannot be applied; without them it would remove more than it should.
    private mutating func readPolicy(_ table: TOMLTable, _ place: [String]) -> DiskLimits.Policy? {
        var policy = DiskLimits.Policy()
        for (key, value) in Self.entries(table) {
            let place = place + [key]
            switch key {
            case "all": policy.takesAll = boolValue(value, place) ?? false
            case "filters":
                policy.filters = stringValues(value, place) ?? []
                do throws(FilterError) { _ = try UsageFilter(policy.filters) } catch {
                    settings.remarks.append("\(origin(place)): \(error); this policy is ignored")
                    return nil
                }
            case "keepDuration": policy.keepDuration = duration(value, place)
            // The older name of the same.
            case "reservedSpace", "keepBytes": policy.reserved = diskSpace(value, place) ?? policy.reserved
            case "maxUsedSpace": policy.maximum = diskSpace(value, place)
            case "minFreeSpace": policy.minimumFree = diskSpace(value, place)
            default: unknown(place)
            }
        }
        return policy
    }

    private mutating func diskSpace(_ value: any TOMLValueConvertible, _ place: [String]) -> DiskSpace? {
        let text = Self.scalar(value) ?? ""
        let space = BuildkitdKeys.diskSpace(text)
        if space == nil { faults.append("\(origin(place)): \"\(text)\" \(DiskSpace.expected)") }
        return space == .bytes(0) ? nil : space
    }

    /// Nanoseconds; a bare number is seconds.
    private mutating func duration(_ value: any TOMLValueConvertible, _ place: [String]) -> Int64 {
        let text = Self.scalar(value) ?? ""
        if let nanoseconds = BuildkitdKeys.nanoseconds(text) { return nanoseconds }
        faults.append("\(origin(place)): \"\(text)\" must be a time such as 48h, or a number of seconds")
        return 0
    }

    private mutating func readDevices(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["cdi"]) else { return }
        var devices = CDISettings()
        var isDisabled = false
        for (key, value) in Self.entries(table) {
            let place = ["cdi", key]
            switch key {
            case "disabled": isDisabled = boolValue(value, place) ?? false
            case "specDirs":
                if let directories = stringValues(value, place), !directories.isEmpty {
                    devices.directories = directories
                }
            case "autoAllowed": devices.allowed = Set(stringValues(value, place) ?? [])
            default: unknown(place)
            }
        }
        if isDisabled { devices.directories = [] }
        settings.devices = devices
    }

    private mutating func readRegistries(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["registry"]) else { return }
        for (host, value) in Self.pairs(table) {
            guard let entry = tableValue(value, ["registry", host]) else { continue }
            var registry = RegistrySettings()
            for (key, value) in Self.entries(entry) {
                let place = ["registry", host, key]
                switch key {
                case "http": registry.isHTTP = boolValue(value, place)
                case "insecure": registry.isInsecure = boolValue(value, place) ?? false
                case "mirrors": registry.mirrors = stringValues(value, place) ?? []
                case "ca": registry.authorities = stringValues(value, place) ?? []
                case "keypair": registry.keyPairs = keyPairs(value, place)
                case "tlsconfigdir": registry.tlsDirectories = stringValues(value, place) ?? []
                default: unknown(place)
                }
            }
            settings.registries[host] = registry
        }
    }

    private mutating func keyPairs(
        _ value: any TOMLValueConvertible, _ place: [String]
    ) -> [RegistryHostConfiguration.KeyPair] {
        let tables = value.array?.map { $0.table } ?? [nil]
        return tables.compactMap { table in
            if let key = table?["key"]?.string, let certificate = table?["cert"]?.string {
                return RegistryHostConfiguration.KeyPair(key: key, certificate: certificate)
            }
            faults.append("\(origin(place)) must be an array of tables, each with the paths key and cert")
            return nil
        }
    }

    private mutating func readHTTPClient(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["http-client"]) else { return }
        let keys: [String: WritableKeyPath<HTTPLimits, Duration>] = [
            "connect-timeout": \.connectTimeout, "response-timeout": \.responseTimeout, "idle-timeout": \.idleTimeout,
            "blob-timeout": \.blobTimeout, "retry-timeout": \.retryTimeout,
        ]
        var limits = HTTPLimits()
        for (key, value) in Self.entries(table) {
            let place = ["http-client", key]
            guard let path = keys[key] else {
                unknown(place)
                continue
            }
            let faultCount = faults.count
            limits[keyPath: path] = .nanoseconds(duration(value, place))
            if faults.count == faultCount, key != "retry-timeout", limits[keyPath: path] < .milliseconds(1) {
                faults.append("\(origin(place)) must be more than zero")
            }
        }
        settings.httpLimits = limits
    }

    private mutating func readDNS(_ value: any TOMLValueConvertible) {
        guard let table = tableValue(value, ["dns"]) else { return }
        var dns = DNSSettings()
        for (key, value) in Self.entries(table) {
            let place = ["dns", key]
            switch key {
            case "nameservers": dns.nameServers = stringValues(value, place) ?? []
            case "searchDomains": dns.searchDomains = stringValues(value, place) ?? []
            case "options": dns.options = stringValues(value, place) ?? []
            default: unknown(place)
            }
        }
        for server in dns.invalidNameServers {
            faults.append("\(origin(["dns", "nameservers"])): \"\(server)\" must be an IP address")
        }
        settings.dns = dns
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

    /// The contents of a table of settings, with keys in their documented spelling.
    private static func entries(_ table: TOMLTable) -> [(String, any TOMLValueConvertible)] {
        pairs(table).map { (BuildkitdKeys.spelling(of: $0.0), $0.1) }.sorted { $0.0 < $1.0 }
    }

    /// The contents of a table whose keys the user chooses.
    private static func pairs(_ table: TOMLTable) -> [(String, any TOMLValueConvertible)] {
        table.keys.sorted().compactMap { key in table[key].map { (key, $0) } }
    }

    private func lookUp(_ place: [String]) -> (any TOMLValueConvertible)? {
        var found: (any TOMLValueConvertible)? = root
        for key in place { found = found?.table.flatMap { Self.entries($0).first { $0.0 == key }?.1 } }
        return found
    }

    private func isSet(_ place: [String]) -> Bool { lookUp(place).map { !Self.isEmpty($0) } ?? false }

    /// Whether the value is what buildkitd assumes when the key is missing.
    private static func isEmpty(_ value: any TOMLValueConvertible) -> Bool {
        if let table = value.table { return pairs(table).allSatisfy { isEmpty($0.1) } }
        return value.array?.isEmpty ?? ["", "0", "false"].contains(scalar(value))
    }

    private func origin(_ place: [String]) -> String {
        let line = lines.line(of: place).map { ":\($0)" } ?? ""
        return "\(path)\(line): \(place.joined(separator: "."))"
    }

    /// Reports a key that no setting belongs to: a fault in PeerBuild's own tables, elsewhere a warning.
    private mutating func unknown(_ place: [String]) {
        guard place.count == 1 || BuildkitdKeys.tables.contains(place[0]) else {
            return faults.append("\(origin(place)) is not a known key")
        }
        guard let key = place.last, BuildkitdKeys.unsupported.contains(key) || key == "containerd" else {
            return settings.remarks.append("\(origin(place)) is not a known key and is ignored")
        }
        let isDefault = key == "snapshotter" && ["auto", "overlayfs"].contains(lookUp(place)?.string)
        if isSet(place), !isDefault { settings.remarks.append("\(origin(place)) has no effect in PeerBuild") }
    }

    private mutating func refuseProtections() {
        for (place, feature) in BuildkitdKeys.protections(worker: workerName) where isSet(place) {
            faults.append(
                "\(origin(place)): PeerBuild does not support \(feature), and ignoring this key would weaken security; "
                    + "remove it to run without")
        }
    }

    private mutating func set(_ key: NodeSettings.Key, _ value: any TOMLValueConvertible, _ place: [String]) {
        guard var texts = stringValues(value, place) else { return }
        if place.count == 1 || BuildkitdKeys.tables.contains(place[0]) {
            let translated = BuildkitdKeys.translate(texts, of: key)
            texts = translated.texts
            if let warning = translated.warning { settings.remarks.append("\(origin(place)): \(warning)") }
        }
        settings.set(key, texts, origin: origin(place), isFromFile: true)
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
            let pairs = Self.pairs(table).map { key, value in value.string.map { "\(key)=\($0)" } }
            if pairs.allSatisfy({ $0 != nil }) { return pairs.compactMap { $0 } }
        } else if let text = Self.scalar(value) {
            return [text]
        }
        faults.append("\(origin(place)) must be a string, a number or an array of strings")
        return nil
    }

    private static func scalar(_ value: any TOMLValueConvertible) -> String? {
        if let number = value.double { return "\(number)" }
        return value.string ?? value.int.map(String.init) ?? value.bool.map(String.init)
    }
}

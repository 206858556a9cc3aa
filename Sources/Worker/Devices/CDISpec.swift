/// A Container Device Interface spec file: the devices of one vendor and class, with their container edits.
struct CDISpec: Hashable, Sendable {
    var devices: [CDIRegistry.Device] = []
    /// Edits that are applied once to a container with any of the devices.
    var edits = CDIContainerEdits()

    /// Parses a spec in YAML or JSON.
    init(parsing text: String) throws(CDISpecError) {
        let root: YAMLValue = try YAMLValue(parsing: text)
        let kind = try Self.text(root, "kind")
        let parts = kind.split(separator: "/", omittingEmptySubsequences: false)
        guard parts.count == 2, parts.allSatisfy(Self.isName) else {
            throw CDISpecError("\"\(kind)\" is not a valid kind: expected VENDOR/CLASS")
        }
        edits = try Self.edits(root["containerEdits"])
        let common = try Self.annotations(root)
        for device in try Self.list(root, "devices") {
            let name = try Self.text(device, "name")
            guard Self.isName(name[...]) else { throw CDISpecError("\"\(name)\" is not a valid device name") }
            devices.append(
                CDIRegistry.Device(
                    name: "\(kind)=\(name)", annotations: common.merging(try Self.annotations(device)) { $1 },
                    edits: try Self.edits(device["containerEdits"])))
        }
    }

    private static func isName(_ text: Substring) -> Bool {
        text.first.map { $0.isASCII && ($0.isLetter || $0.isNumber) } == true
            && text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "_-.:".contains($0)) }
    }

    // MARK: Edits

    private static func edits(_ value: YAMLValue?) throws(CDISpecError) -> CDIContainerEdits {
        var edits = CDIContainerEdits()
        guard let value, value != .null else { return edits }
        for unknown in ["intelRdt", "netDevices"] where value[unknown] != nil {
            throw CDISpecError("\(unknown) is not supported; remove it to use the devices without it")
        }
        edits.environment = try texts(value, "env")
        guard edits.environment.allSatisfy({ $0.contains("=") && !$0.hasPrefix("=") }) else {
            throw CDISpecError("env has a variable without name or value")
        }
        for node in try list(value, "deviceNodes") { edits.nodes.append(try self.node(node)) }
        for mount in try list(value, "mounts") {
            let source = try path(mount, "hostPath")
            edits.mounts.append(
                OCIRuntimeSpec.Mount(
                    destination: try path(mount, "containerPath"), type: try optionalText(mount, "type") ?? "",
                    source: source, options: try texts(mount, "options")))
        }
        for hook in try list(value, "hooks") {
            let time = try text(hook, "hookName")
            guard CDIContainerEdits.hookNames.contains(time) else {
                throw CDISpecError("unknown hook name \"\(time)\"")
            }
            edits.hooks.append(
                CDIContainerEdits.Hook(
                    time: time, path: try path(hook, "path"), arguments: try texts(hook, "args"),
                    environment: try texts(hook, "env"), timeout: try number(hook, "timeout")))
        }
        for text in try texts(value, "additionalGids") {
            guard let group = UInt32(text) else { throw CDISpecError("additionalGids: \"\(text)\" is not a group ID") }
            if group != 0 { edits.groups.append(group) }
        }
        return edits
    }

    private static func node(_ value: YAMLValue) throws(CDISpecError) -> CDIContainerEdits.Node {
        let path = try path(value, "path")
        var node = CDIContainerEdits.Node(path: path, source: try optionalText(value, "hostPath") ?? path)
        node.type = try optionalText(value, "type")
        guard node.type.map({ ["b", "c", "u", "p"].contains($0) }) != false else {
            throw CDISpecError("deviceNodes: the type of \(path) must be b, c, u or p")
        }
        node.major = try number(value, "major")
        node.minor = try number(value, "minor")
        node.mode = try number(value, "fileMode")
        node.uid = try number(value, "uid")
        node.gid = try number(value, "gid")
        node.access = try optionalText(value, "permissions") ?? node.access
        guard node.access.allSatisfy("rwm".contains) else {
            throw CDISpecError("deviceNodes: the permissions of \(path) may only contain r, w and m")
        }
        return node
    }

    // MARK: Fields

    private static func optionalText(_ value: YAMLValue, _ key: String) throws(CDISpecError) -> String? {
        switch value[key] {
        case .text(let text): return text.isEmpty ? nil : text
        case nil, .null: return nil
        default: throw CDISpecError("\(key) must be a string")
        }
    }

    private static func text(_ value: YAMLValue, _ key: String) throws(CDISpecError) -> String {
        guard let text = try optionalText(value, key) else { throw CDISpecError("\(key) is missing") }
        return text
    }

    private static func path(_ value: YAMLValue, _ key: String) throws(CDISpecError) -> String {
        let path = try text(value, key)
        guard path.hasPrefix("/") else { throw CDISpecError("\(key): \(path) is not an absolute path") }
        return path
    }

    private static func number(_ value: YAMLValue, _ key: String) throws(CDISpecError) -> Int64? {
        guard let text = try optionalText(value, key) else { return nil }
        // YAML writes octal numbers as 0666 or 0o666.
        let digits =
            text.hasPrefix("0o") ? text.dropFirst(2) : text.dropFirst(text.count > 1 && text.hasPrefix("0") ? 1 : 0)
        guard let number = Int64(digits, radix: text.count > 1 && text.hasPrefix("0") ? 8 : 10) else {
            throw CDISpecError("\(key): \"\(text)\" is not a number")
        }
        return number
    }

    private static func list(_ value: YAMLValue, _ key: String) throws(CDISpecError) -> [YAMLValue] {
        switch value[key] {
        case .list(let items): return items
        case nil, .null: return []
        default: throw CDISpecError("\(key) must be a list")
        }
    }

    private static func texts(_ value: YAMLValue, _ key: String) throws(CDISpecError) -> [String] {
        try list(value, key).map { item throws(CDISpecError) in
            guard case .text(let text) = item else { throw CDISpecError("\(key) must be a list of strings") }
            return text
        }
    }

    private static func annotations(_ value: YAMLValue) throws(CDISpecError) -> [String: String] {
        switch value["annotations"] {
        case .map(let members):
            return members.compactMapValues { if case .text(let text) = $0 { text } else { nil } }
        case nil, .null: return [:]
        default: throw CDISpecError("annotations must be a map")
        }
    }
}

/// An invalid or unsupported CDI spec.
struct CDISpecError: Error, CustomStringConvertible {
    var description: String

    init(_ description: String) { self.description = description }
}

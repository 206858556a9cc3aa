internal import ClusterModel
internal import GoFormats
internal import LLB

/// The devices in the host's CDI specs; resolves and authorizes the devices that a step requests.
package struct CDIRegistry: Sendable {
    private static let classAnnotation = "org.mobyproject.buildkit.device.class"
    private static let allowAnnotation = "org.mobyproject.buildkit.device.autoallow"

    /// A device as it is reported to clients.
    package struct Device: Sendable, Hashable {
        /// `VENDOR/CLASS=NAME`.
        package var name: String
        /// The device's annotations merged over those of its spec.
        package var annotations: [String: String]
        /// Whether builds may use the device without an entitlement.
        package var isAllowed = false
        var edits: CDIContainerEdits
        /// The index of its spec in the registry.
        var file = 0

        fileprivate var kind: Substring { name.prefix { $0 != "=" } }
    }

    /// Sorted by name.
    package let devices: [Device]
    private let files: [CDISpec]

    /// Merges specs; later directories take precedence, and a name that is defined twice in one directory is dropped.
    ///
    /// `allowed` lists the device names and kinds that every build may use.
    init(_ directories: [[CDISpec]], allowed: Set<String>) {
        files = directories.flatMap(\.self)
        var found: [String: Device] = [:]
        var index = 0
        for directory in directories {
            var seen: Set<String> = []
            for file in directory {
                for var device in file.devices {
                    device.file = index
                    device.isAllowed =
                        allowed.contains(device.name) || allowed.contains(String(device.kind))
                        || GoBool.parse(device.annotations[Self.allowAnnotation] ?? "") == true
                    found[device.name] = seen.insert(device.name).inserted ? device : nil
                }
                index += 1
            }
        }
        devices = found.values.sorted { $0.name < $1.name }
    }

    /// Returns the container edits for a step's devices.
    ///
    /// Optional devices in `required` must exist here too, because another node may have them.
    ///
    /// - Throws: `deviceMissing` if the host lacks a device, or `invalid` if the build may not use it.
    func edits(
        for requests: [Pb_CDIDevice], entitlements: Set<Entitlement>, required: [String] = []
    ) throws(OperationError) -> CDIContainerEdits {
        guard !requests.isEmpty else { return CDIContainerEdits() }
        let grants = try DeviceGrants(entitlements)
        var chosen: [Device] = []
        var granted = Set(grants.names.flatMap(find).map(\.name))
        for request in requests {
            let name = grants.aliases[request.name] ?? request.name
            let found = find(name)
            guard !found.isEmpty || request.optional && !required.contains(request.name) else {
                throw .deviceMissing("\(request.optional ? "" : "required ")device \"\(name)\" is not registered")
            }
            if name != request.name { granted.formUnion(found.map(\.name)) }
            for device in found where !chosen.contains(device) { chosen.append(device) }
        }
        let refused = chosen.filter { !grants.hasAll && !$0.isAllowed && !granted.contains($0.name) }.map(\.name)
        guard refused.isEmpty else {
            let subject =
                refused.count == 1 ? "device \(refused[0]) is" : "devices \(refused.joined(separator: ", ")) are"
            throw .invalid(
                "\(subject) requested by the build but not allowed; allow it with --allow device=\(refused[0])")
        }
        var edits = CDIContainerEdits()
        var applied: Set<Int> = []
        for device in chosen {
            if applied.insert(device.file).inserted { edits.append(files[device.file].edits) }
            edits.append(device.edits)
        }
        return edits
    }

    /// Returns the devices that match a name: one device, all (`KIND=*`) or the first (`KIND`) of a kind, or a class.
    private func find(_ name: String) -> [Device] {
        let (kind, device) = name.cut(at: "=")
        let ofKind = name.contains("/") ? devices.filter { $0.kind == kind } : []
        let found =
            switch device ?? "" {
            case "": Array(ofKind.prefix(1))
            case "*": ofKind
            default: ofKind.filter { $0.name == name }
            }
        return found.isEmpty ? devices.filter { $0.annotations[Self.classAnnotation] == name } : found
    }
}

/// The device entitlements of a build: `device`, `device=NAME` or `device=NAME,alias=OTHER`.
struct DeviceGrants {
    var hasAll = false
    var names: [String] = []
    /// Device names by the alias that the client assigned.
    var aliases: [String: String] = [:]

    init(_ entitlements: Set<Entitlement>) throws(OperationError) {
        for entitlement in entitlements.sorted() where entitlement.isDevice {
            let fields = entitlement.rawValue.dropFirst("device=".count).split(separator: ",").map(String.init)
            guard let name = fields.first else {
                hasAll = true
                continue
            }
            var alias: String?
            for field in fields.dropFirst() {
                guard field.hasPrefix("alias=") else { throw .invalid("unknown device config key \"\(field)\"") }
                alias = String(field.dropFirst("alias=".count))
            }
            if let alias { aliases[alias] = name } else { names.append(name) }
        }
    }
}

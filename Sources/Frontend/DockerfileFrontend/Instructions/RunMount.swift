internal import GoFormats
internal import LLB

/// One `--mount` of RUN.
struct RunMount: Hashable, Sendable {
    enum Kind: String, CaseIterable, Hashable, Sendable {
        case bind, cache, tmpfs, secret, ssh
    }

    var kind = Kind.bind
    var from = ""
    var source = ""
    var target = ""
    var isReadOnly = true
    var id = ""
    var sharing: Pb_CacheSharingOpt?
    var isRequired = false
    /// The size of a tmpfs in bytes; 0 means unlimited.
    var size: Int64 = 0
    var mode: UInt32?
    var uid: UInt32?
    var gid: UInt32?
    /// The environment variable that receives a secret.
    var env: String?

    /// The name of a secret: its source, else its ID, else the name of its target.
    var secretID: String { source.nonEmpty ?? id.nonEmpty ?? GoPath.base(target) }

    private static let sharingModes: KeyValuePairs<String, Pb_CacheSharingOpt> = [
        "shared": .shared, "private": .private, "locked": .locked,
    ]
    private static let keys = [
        "type", "from", "source", "src", "target", "dst", "destination", "readonly", "ro", "readwrite", "rw",
        "required",
        "id", "sharing", "mode", "uid", "gid", "env", "size",
    ]

    /// Parses a CSV record of `key=value` fields.
    ///
    /// `expand` is applied to the values, but `from` must not contain variables.
    init(_ text: String, expand: (String) throws(DockerfileError) -> String) throws(DockerfileError) {
        var explicitReadOnly: Bool?
        for field in try Self.fields(of: text) {
            let (name, written) = field.cut(at: "=")
            let key = name.lowercased()
            let value = try written.map(expand)
            switch key {
            case "readonly", "ro": explicitReadOnly = try Self.boolean(value ?? "true", key)
            case "readwrite", "rw": explicitReadOnly = try !Self.boolean(value ?? "true", key)
            case "required":
                isRequired = try Self.boolean(value ?? "true", key)
                guard kind == .secret || kind == .ssh else { throw unexpected(key) }
            default:
                guard let value else { throw Self.failure("invalid field '\(field)' must be a key=value pair") }
                try set(key, value, field: field)
            }
        }
        isReadOnly = explicitReadOnly ?? !(kind == .cache || kind == .tmpfs)
        try validate()
    }

    /// Returns the value of `from` without parsing the other fields; empty if it is absent.
    static func sourceName(in text: String) throws(DockerfileError) -> String {
        var name = ""
        for field in try fields(of: text) where field.lowercased().hasPrefix("from=") {
            name = String(field.dropFirst("from=".count))
            guard !name.dropLast().contains("$") else {
                throw failure("'from' doesn't support variable expansion, define alias stage instead")
            }
        }
        return name
    }

    private func unexpected(_ key: String) -> DockerfileError {
        Self.failure("unexpected key '\(key)' for mount type '\(kind.rawValue)'")
    }

    private mutating func set(_ key: String, _ value: String, field: String) throws(DockerfileError) {
        switch key {
        case "type":
            guard let parsed = Kind(rawValue: value.lowercased()) else {
                throw Self.failure(
                    "unsupported mount type \(GoText.quoted(value))"
                        + GoText.hint(for: value, among: Kind.allCases.map(\.rawValue)))
            }
            kind = parsed
        case "from": from = value
        case "source", "src": source = value
        case "target", "dst", "destination": target = value
        case "id": id = value
        case "sharing":
            guard let parsed = Self.sharingModes.first(where: { $0.key == value.lowercased() })?.value else {
                throw Self.failure(
                    "unsupported sharing value \(GoText.quoted(value))"
                        + GoText.hint(for: value, among: Self.sharingModes.map(\.key)))
            }
            sharing = parsed
        case "mode":
            guard let parsed = UInt32(value, radix: 8), parsed <= 0o7777 else {
                throw Self.failure("invalid value \(value) for mode")
            }
            mode = parsed
        case "uid": uid = try Self.number(value, key)
        case "gid": gid = try Self.number(value, key)
        case "env": env = value
        case "size":
            // Only tmpfs mounts support a size, and a requested limit must not be ignored.
            guard kind == .tmpfs else { throw unexpected(key) }
            guard let bytes = ByteSize.parse(value) else { throw Self.failure("invalid value for size: \(value)") }
            size = bytes
        default:
            throw Self.failure("unexpected key '\(key)' in '\(field)'" + GoText.hint(for: key, among: Self.keys))
        }
    }

    private func validate() throws(DockerfileError) {
        if kind == .bind || kind == .tmpfs, mode != nil || uid != nil || gid != nil {
            let name = mode != nil ? "mode" : uid != nil ? "uid" : "gid"
            throw Self.failure("\(name) not allowed for \(GoText.quoted(kind.rawValue)) type mounts")
        }
        if sharing != nil, kind != .cache { throw Self.failure("invalid cache sharing set for \(kind.rawValue) mount") }
        if env != nil, kind != .secret {
            throw Self.failure("env not allowed for \(GoText.quoted(kind.rawValue)) type mounts")
        }
        if kind == .ssh, !source.isEmpty { throw Self.failure("ssh does not support source") }
        guard kind == .secret else { return }
        if !from.isEmpty { throw Self.failure("secret mount should not have a from") }
        if source.isEmpty, target.isEmpty, id.isEmpty {
            throw Self.failure("invalid secret mount. one of source, target required")
        }
        if !source.isEmpty, !id.isEmpty { throw Self.failure("both source and id can't be set") }
    }

    private static func failure(_ message: String) -> DockerfileError { DockerfileError(.invalidInstruction, message) }

    private static func boolean(_ value: String, _ key: String) throws(DockerfileError) -> Bool {
        guard let parsed = GoBool.parse(value) else { throw failure("invalid value for \(key): \(value)") }
        return parsed
    }

    private static func number(_ value: String, _ key: String) throws(DockerfileError) -> UInt32 {
        guard let parsed = UInt32(value) else { throw failure("invalid value \(value) for \(key)") }
        return parsed
    }

    /// Splits one CSV record.
    static func fields(of text: String) throws(DockerfileError) -> [String] {
        guard let fields = CSVRecord.fields(of: text) else {
            throw failure("failed to parse csv: unclosed quote in \(text)")
        }
        return fields
    }
}

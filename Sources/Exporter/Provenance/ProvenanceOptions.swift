internal import GoFormats

/// What a client wants its provenance to be (`attest:provenance=…`).
package struct ProvenanceOptions: Sendable, Hashable {
    /// The form of the predicate.
    package enum Version: String, Sendable {
        case v1
        case v02 = "v0.2"

        /// In-toto's name of the form.
        package var predicateType: String { "https://slsa.dev/provenance/" + rawValue }
    }

    /// How much is told.
    package enum Mode: String, Sendable {
        /// Sources and options, without build arguments, labels and names of secrets.
        case min
        /// Everything, with the steps and the source files.
        case max
    }

    package var version = Version.v1
    package var mode = Mode.max
    package var builderID = ""
    /// The file's name where the result goes to a directory.
    package var filename = "provenance.json"
    /// The client's own word that a second build gives the same.
    package var isReproducible = false
    /// Whether it belongs in images only, not in directories and archives.
    package var isInlineOnly = false
    /// Whether the build has to fail when a source cannot be named.
    package var requiresCompleteMaterials = false
    /// Options that were given and mean nothing here.
    package var unknown: [String] = []

    package init() {}

    private static let names = ["attest:provenance", "build-arg:BUILDKIT_ATTEST_PROVENANCE"]

    /// Reads the attributes of a request.
    ///
    /// - Returns: nil when no provenance is asked for, or it is disabled.
    package static func of(_ attributes: [String: String]) throws(ProvenanceError) -> ProvenanceOptions? {
        guard let text = names.lazy.compactMap({ attributes[$0] }).first else { return nil }
        var options = ProvenanceOptions()
        for field in CSVRecord.fields(of: text) ?? [text] where !field.isEmpty {
            let parts = field.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            let (key, value) = (parts[0], parts.count > 1 ? parts[1] : "")
            if key == "disabled" {
                if try flag(key, value) { return nil }
            } else {
                try options.set(key, value)
            }
        }
        return options
    }

    private mutating func set(_ key: String, _ value: String) throws(ProvenanceError) {
        switch key {
        case "version":
            guard let known = Version(rawValue: value) else { throw .version(value) }
            version = known
        case "mode":
            guard let known = value == "full" ? .max : Mode(rawValue: value) else { throw .mode(value) }
            mode = known
        case "builder-id": builderID = value
        case "filename":
            guard !value.isEmpty, !value.contains("/"), ![".", ".."].contains(value) else { throw .filename(value) }
            filename = value
        case "reproducible": isReproducible = try Self.flag(key, value)
        case "inline-only": isInlineOnly = try Self.flag(key, value)
        case "complete-materials": requiresCompleteMaterials = try Self.flag(key, value)
        case "type": break  // Clients repeat it here.
        default: unknown.append(key)
        }
    }

    private static func flag(_ key: String, _ value: String) throws(ProvenanceError) -> Bool {
        guard let flag = GoBool.parse(value) else { throw .flag(key, value) }
        return flag
    }
}

/// Why there can be no provenance.
package enum ProvenanceError: Error, Hashable, Sendable, CustomStringConvertible {
    case version(String)
    case mode(String)
    case flag(String, String)
    case filename(String)
    /// Sources that cannot be named exactly, where all have to be.
    case incomplete([String])
    case unreadable(String)
    /// A file of `OperatorFields` that cannot be used, and why.
    case fields(String, String)

    package var description: String {
        switch self {
        case .version(let text): "invalid provenance SLSA version: \(text): use v1 or v0.2"
        case .mode(let text): "invalid mode \"\(text)\" of provenance: use min or max"
        case .flag(let key, let text): "failed to parse \(key) flag \"\(text)\" of provenance: use true or false"
        case .filename(let text): "invalid filename \"\(text)\" of provenance: it must be a name without /"
        case .incomplete(let names):
            "provenance materials are incomplete: complete-materials=true is set, but these sources have no "
                + "verifiable digest: \(names.joined(separator: ", "))"
        case .unreadable(let reason): "cannot describe the build in its provenance: \(reason)"
        case .fields(let file, let reason): "\(file) cannot be added to the provenance of builds: \(reason)"
        }
    }
}

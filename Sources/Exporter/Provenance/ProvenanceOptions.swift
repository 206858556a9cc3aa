internal import GoFormats

/// The provenance options of a build (`attest:provenance=…`).
package struct ProvenanceOptions: Sendable, Hashable {
    /// The SLSA version of the predicate.
    package enum Version: String, Sendable {
        case v1
        case v02 = "v0.2"

        /// The in-toto predicate type.
        package var predicateType: String { "https://slsa.dev/provenance/" + rawValue }
    }

    /// The level of detail.
    package enum Mode: String, Sendable {
        /// Sources and options, without build arguments, labels and names of secrets.
        case min
        /// Everything, including the steps and source files.
        case max
    }

    package var version = Version.v1
    package var mode = Mode.max
    package var builderID = ""
    /// The file name in a local export.
    package var filename = "provenance.json"
    /// The client's claim that the build is reproducible.
    package var isReproducible = false
    /// Whether the provenance is attached only to images, and not to local or tar exports.
    package var isInlineOnly = false
    /// Whether the build fails if a source cannot be identified.
    package var requiresCompleteMaterials = false
    /// Whether the steps have their `resourceUsage`, with `mode=max`.
    package var capturesUsage = false
    /// The names of unrecognized options.
    package var unknown: [String] = []

    package init() {}

    private static let names = ["attest:provenance", "build-arg:BUILDKIT_ATTEST_PROVENANCE"]

    /// Parses the attributes of a request.
    ///
    /// Returns nil if provenance is not requested or is disabled.
    package static func of(_ attributes: [String: String]) throws(ProvenanceError) -> ProvenanceOptions? {
        guard let text = names.lazy.compactMap({ attributes[$0] }).first else { return nil }
        var options = ProvenanceOptions()
        for field in CSVRecord.fields(of: text) ?? [text] where !field.isEmpty {
            let (key, written) = field.cut(at: "=")
            let value = written ?? ""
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
            guard !value.isEmpty, !value.unicodeScalars.contains("/"), ![".", ".."].contains(value) else {
                throw .filename(value)
            }
            filename = value
        case "reproducible": isReproducible = try Self.flag(key, value)
        case "inline-only": isInlineOnly = try Self.flag(key, value)
        case "complete-materials": requiresCompleteMaterials = try Self.flag(key, value)
        // BuildKit ignores an invalid value.
        case "capture-usage": capturesUsage = GoBool.parse(value) == true
        case "type": break  // Clients repeat the type.
        default: unknown.append(key)
        }
    }

    private static func flag(_ key: String, _ value: String) throws(ProvenanceError) -> Bool {
        guard let flag = GoBool.parse(value) else { throw .flag(key, value) }
        return flag
    }
}

/// A failure to generate provenance.
package enum ProvenanceError: Error, Hashable, Sendable, CustomStringConvertible {
    case version(String)
    case mode(String)
    case flag(String, String)
    case filename(String)
    /// Complete materials are required, but these sources cannot be identified.
    case incomplete([String])
    case unreadable(String)
    /// An invalid file of `CustomProvenanceFields`, and the reason.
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

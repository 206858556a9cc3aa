internal import GoFormats

/// The validated `--name[=value]` flags of one instruction.
struct InstructionFlags {
    enum Kind {
        case text
        case boolean
        case list
    }

    private var texts: [String: [String]] = [:]

    /// Throws for a flag that is unknown, repeated or has an invalid value.
    init(_ words: [String], allowed: KeyValuePairs<String, Kind>) throws(DockerfileError) {
        for word in words {
            let (name, value) = word.dropFirst(2).cut(at: "=")
            guard let kind = allowed.first(where: { $0.key == name })?.value else {
                throw DockerfileError(
                    .syntax, "unknown flag: --\(name)" + GoText.hint(for: name, among: allowed.map(\.key)))
            }
            guard kind == .list || texts[name] == nil else {
                throw DockerfileError(.syntax, "duplicate flag specified: --\(name)")
            }
            switch kind {
            case .boolean:
                guard value != "" else { throw DockerfileError(.syntax, "missing a value on flag: --\(name)") }
                let text = value ?? "true"
                guard ["true", "false"].contains(text.lowercased()) else {
                    throw DockerfileError(.syntax, "expecting boolean value for flag --\(name), not: \(text)")
                }
                texts[name] = [text.lowercased()]
            case .text, .list:
                guard let value else { throw DockerfileError(.syntax, "missing a value on flag: --\(name)") }
                texts[name, default: []].append(value)
            }
        }
    }

    func text(_ name: String, default fallback: String = "") -> String { texts[name]?.last ?? fallback }
    func list(_ name: String) -> [String] { texts[name] ?? [] }
    /// Returns nil if the flag is absent.
    func boolean(_ name: String) -> Bool? { texts[name].map { $0.last == "true" } }
}

internal import GoFormats

/// A flag value of comma-separated fields with CSV quoting, such as `type=oci,"dest=a,b.tar"`.
struct CSVFields {
    /// The value is nil for a field without `=`.
    private(set) var fields: [(key: String, value: String?)] = []

    /// Parses `text`.
    ///
    /// `flag` appears in errors.
    ///
    /// Keys are lowercased unless `keepsCase` is set, which is for keys that are passed on, such as to an SBOM scanner.
    init(_ text: String, flag: String, keepsCase: Bool = false) throws(CommandError) {
        guard let parts = CSVRecord.fields(of: text) else {
            throw CommandError(usage: "\(flag) \(text): a quote is not closed")
        }
        guard !parts.contains("") else { throw CommandError(usage: "\(flag) \(text): a field is empty") }
        for part in parts {
            let (name, value) = part.cut(at: "=")
            let key: String = keepsCase || value == nil ? name : name.lowercased().filter { $0 != " " }
            fields.append((key: key, value: value))
        }
    }

    subscript(key: String) -> String? { fields.last { $0.key == key }?.value }

    /// Returns the fields as attributes, except for the given keys.
    func attributes(without names: Set<String>) -> [String: String] {
        var attributes: [String: String] = [:]
        for field in fields where !names.contains(field.key) { attributes[field.key] = field.value ?? "" }
        return attributes
    }

    /// Formats attributes as one line that parses to the same attributes.
    static func text(_ attributes: [String: String]) -> String {
        line(attributes.sorted { $0.key < $1.key }.map { name, value in value.isEmpty ? name : "\(name)=\(value)" })
    }

    /// Joins fields with commas, and quotes those that need it.
    static func line(_ fields: [String]) -> String {
        fields.map { field in
            guard field.contains(where: { ",\"".contains($0) }) else { return field }
            return "\"" + field.replacing("\"", with: "\"\"") + "\""
        }.joined(separator: ",")
    }
}

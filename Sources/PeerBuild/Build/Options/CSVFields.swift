internal import GoFormats

/// A flag's value such as `type=oci,"dest=a,b.tar"`: comma-separated fields, quoted as CSV has it.
struct CSVFields: Hashable {
    private(set) var fields: [Field] = []

    struct Field: Hashable {
        let key: String
        /// Nil for a field without `=`.
        let value: String?
    }

    /// Splits `text`; `flag` is for messages.
    ///
    /// Names are read in lower case unless `keepsCase` says that they belong to somebody else, such as a scanner.
    init(_ text: String, flag: String, keepsCase: Bool = false) throws(BuildPlanError) {
        for part in try Self.split(text, flag: flag) {
            let pair = part.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            let key = keepsCase ? pair[0] : pair[0].lowercased().filter { $0 != " " }
            fields.append(Field(key: pair.count == 2 ? key : pair[0], value: pair.count == 2 ? pair[1] : nil))
        }
    }

    subscript(key: String) -> String? { fields.last { $0.key == key }?.value }

    /// The fields as attributes without those named.
    func attributes(without names: Set<String>) -> [String: String] {
        var attributes: [String: String] = [:]
        for field in fields where !names.contains(field.key) { attributes[field.key] = field.value ?? "" }
        return attributes
    }

    /// Attributes as one line that reads back as they are.
    static func text(_ attributes: [String: String]) -> String {
        attributes.sorted { $0.key < $1.key }.map { name, value in
            let field = value.isEmpty ? name : "\(name)=\(value)"
            guard field.contains(where: { ",\"".contains($0) }) else { return field }
            return "\"" + field.replacing("\"", with: "\"\"") + "\""
        }.joined(separator: ",")
    }

    private static func split(_ text: String, flag: String) throws(BuildPlanError) -> [String] {
        guard let parts = CSVRecord.fields(of: text) else {
            throw BuildPlanError(usage: "\(flag) \(text): a quote is not closed")
        }
        guard !parts.contains("") else { throw BuildPlanError(usage: "\(flag) \(text): a field is empty") }
        return parts
    }
}

/// A build that can't be submitted as asked.
struct BuildPlanError: Error, Hashable, CustomStringConvertible, UserFacing {
    let description: String
    let isUsage: Bool

    /// A failure that depends on files or on the environment.
    init(_ description: String) { (self.description, isUsage) = (description, false) }

    /// A flag whose value is wrong in itself.
    init(usage description: String) { (self.description, isUsage) = (description, true) }
}

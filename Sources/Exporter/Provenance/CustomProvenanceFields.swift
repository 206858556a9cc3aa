internal import FoundationEssentials
internal import GoFormats

/// What the operator of a node adds to the provenance of all builds, such as the name of the site.
package struct CustomProvenanceFields: Sendable, Hashable {
    /// Longest file with such fields.
    package static let bytesMax = 1 << 20

    /// Names that mean something already, in one of the two forms.
    private static let reservedNames: Set<String> = ["buildConfig", "builderPlatform", "dockerfileVersion", "platform"]

    private(set) var members: [String: JSONValue] = [:]

    package init() {}

    /// Adds the members of a JSON object; those of a later file replace those of the same name.
    ///
    /// - Throws: `ProvenanceError.fields` with the file's name.
    package mutating func add(_ text: [UInt8], from file: String) throws(ProvenanceError) {
        guard text.count <= Self.bytesMax else { throw .fields(file, "it is larger than \(Self.bytesMax >> 20) MiB") }
        guard let object = try? JSONDecoder().decode([String: JSONValue].self, from: Data(text)) else {
            throw .fields(file, "it is not a JSON object")
        }
        if let name = object.keys.sorted().first(where: Self.reservedNames.contains) {
            throw .fields(file, "\(name) is a reserved provenance field; choose another name")
        }
        members.merge(object) { $1 }
    }
}

/// The name of any JSON member.
struct FieldName: CodingKey {
    var stringValue: String
    var intValue: Int? { nil }

    init(_ name: String) { stringValue = name }
    init(stringValue: String) { self.init(stringValue) }
    init?(intValue: Int) { nil }
}

internal import FoundationEssentials
internal import GoFormats

/// Fields that a node's operator adds to the provenance of all builds, such as a site name.
package struct CustomProvenanceFields: Sendable, Hashable {
    /// The maximum size of one file of fields.
    package static let bytesMax = 1 << 20

    /// Names that SLSA v1 or v0.2 predicates already use.
    private static let reservedNames: Set<String> = [
        "buildConfig", "builderPlatform", "dockerfileVersion", "platform", "peerbuild_identity", "peerbuild_scope",
    ]

    private(set) var members: [String: JSONValue] = [:]

    package init() {}

    /// Adds the members of a JSON object, replacing earlier ones with the same name.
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

/// A coding key for an arbitrary member name.
struct FieldName: CodingKey {
    var stringValue: String
    var intValue: Int? { nil }

    init(_ name: String) { stringValue = name }
    init(stringValue: String) { self.init(stringValue) }
    init?(intValue: Int) { nil }
}

/// An object whose members are any encodable values; nil values are omitted.
struct NamedFields: Encodable {
    private let members: KeyValuePairs<String, (any Encodable)?>
    private let custom: CustomProvenanceFields

    /// The `custom` fields are encoded at the same level as the members.
    init(_ members: KeyValuePairs<String, (any Encodable)?>, custom: CustomProvenanceFields = .init()) {
        self.members = members
        self.custom = custom
    }

    func encode(to encoder: any Encoder) throws {
        var fields = encoder.container(keyedBy: FieldName.self)
        for (name, value) in custom.members { try fields.encode(value, forKey: FieldName(name)) }
        for case (let name, let value?) in members { try fields.encode(value, forKey: FieldName(name)) }
    }
}

extension KeyedDecodingContainer<FieldName> {
    /// Decodes the value at a path of nested objects; nil if a member is missing or null.
    func value<Value: Decodable>(at path: String...) throws -> Value? {
        var object = self
        for key in path.dropLast().map({ FieldName($0) }) {
            guard object.contains(key), try !object.decodeNil(forKey: key) else { return nil }
            object = try object.nestedContainer(keyedBy: FieldName.self, forKey: key)
        }
        return try path.last.flatMap { try object.decodeIfPresent(Value.self, forKey: FieldName($0)) }
    }

    /// Returns a nested object that must exist.
    func object(_ name: String) throws -> Self { try nestedContainer(keyedBy: FieldName.self, forKey: FieldName(name)) }
}

/// Any JSON value.
package enum JSONNode: Sendable, Hashable, Codable {
    case object([String: JSONNode])
    case array([JSONNode])
    case string(String)
    case integer(Int64)
    case number(Double)
    case boolean(Bool)
    case null

    package init(from decoder: any Decoder) throws {
        let value = try decoder.singleValueContainer()
        if value.decodeNil() {
            self = .null
        } else if let text = try? value.decode(String.self) {
            self = .string(text)
        } else if let flag = try? value.decode(Bool.self) {
            self = .boolean(flag)
        } else if let number = try? value.decode(Int64.self) {
            self = .integer(number)
        } else if let number = try? value.decode(Double.self) {
            self = .number(number)
        } else if let list = try? value.decode([JSONNode].self) {
            self = .array(list)
        } else {
            self = .object(try value.decode([String: JSONNode].self))
        }
    }

    package func encode(to encoder: any Encoder) throws {
        var value = encoder.singleValueContainer()
        switch self {
        case .object(let members): try value.encode(members)
        case .array(let list): try value.encode(list)
        case .string(let text): try value.encode(text)
        case .integer(let number): try value.encode(number)
        case .number(let number): try value.encode(number)
        case .boolean(let flag): try value.encode(flag)
        case .null: try value.encodeNil()
        }
    }

    /// A member of an object; nil when there is none.
    package subscript(_ name: String) -> JSONNode? {
        if case .object(let members) = self { members[name] } else { nil }
    }

    /// An object with some members in an object of their own, which is there even when it is empty.
    func moving(_ names: Set<String>, into name: String) -> JSONNode {
        guard case .object(let members) = self else { return self }
        var rest = members.filter { !names.contains($0.key) }
        rest[name] = .object(members.filter { names.contains($0.key) })
        return .object(rest)
    }

    func mappingMembers(_ change: (String, JSONNode) -> JSONNode) -> JSONNode {
        guard case .object(let members) = self else { return self }
        return .object(Dictionary(uniqueKeysWithValues: members.map { ($0.key, change($0.key, $0.value)) }))
    }
}

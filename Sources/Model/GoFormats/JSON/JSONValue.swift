/// A JSON value whose object members keep their order.
///
/// `compact` and `indented` produce the same bytes as Go's `encoding/json`. Image digests and BuildKit's cache keys
/// depend on these bytes.
package enum JSONValue: Sendable, Hashable {
    case object([Member])
    case array([JSONValue])
    case string(String)
    case integer(Int64)
    case number(Double)
    case boolean(Bool)
    case null
    /// Compact JSON text that is written unchanged.
    case raw([UInt8])

    package struct Member: Sendable, Hashable {
        package var name: String
        package var value: JSONValue

        package init(_ name: String, _ value: JSONValue) {
            self.name = name
            self.value = value
        }
    }

    /// The members of an object in order.
    ///
    /// Members whose value is nil are omitted.
    package typealias Fields = KeyValuePairs<String, (any JSONConvertible)?>

    /// Creates an object.
    package init(_ fields: Fields) {
        self = .object(fields.compactMap { name, value in value.map { Member(name, $0.json) } })
    }

    /// Creates an object without the members that Go's `omitempty` drops: `""`, `0`, `false` and `[]`.
    package init(omittingEmpty fields: Fields) {
        self = .object(JSONValue(fields).members.filter { !$0.value.isEmpty })
    }

    /// Creates an object whose members are sorted by name, as Go writes a map.
    package init(sorting members: [String: some JSONConvertible]) {
        self = .object(members.sorted { $0.key < $1.key }.map { Member($0.key, $0.value.json) })
    }

    private var isEmpty: Bool {
        switch self {
        case .string(""), .integer(0), .boolean(false), .array([]): true
        default: false
        }
    }

    /// The members of an object; empty for other values.
    package var members: [Member] { if case .object(let members) = self { members } else { [] } }
    package var elements: [JSONValue]? { if case .array(let elements) = self { elements } else { nil } }
    package var string: String? { if case .string(let text) = self { text } else { nil } }

    /// The value of the last member with this name.
    package subscript(name: String) -> JSONValue? { members.last { $0.name == name }?.value }

    /// Returns an object with the members of both objects.
    package static func + (left: JSONValue, right: JSONValue) -> JSONValue { .object(left.members + right.members) }

    // MARK: Writing

    /// The text without white space.
    package var compact: [UInt8] {
        var output: [UInt8] = []
        write(to: &output)
        return output
    }

    /// The text without white space, as a string.
    package var text: String { String(decoding: compact, as: UTF8.self) }

    /// The text indented by two spaces per level, as BuildKit writes manifests and indexes.
    package var indented: [UInt8] {
        var output: [UInt8] = []
        var (depth, previous) = (0, UInt8(0))
        var strings = JSONStringTracker()
        func newLine() { output += [UInt8(ascii: "\n")] + repeatElement(UInt8(ascii: " "), count: 2 * depth) }
        for byte in compact {
            let mark = strings.isInside(byte) ? "\"" : Unicode.Scalar(byte)
            let isAfterOpening = previous == UInt8(ascii: "{") || previous == UInt8(ascii: "[")
            if mark == "}" || mark == "]" {
                depth -= 1
                if !isAfterOpening { newLine() }
            } else if isAfterOpening {
                newLine()
            }
            output.append(byte)
            if mark == "{" || mark == "[" { depth += 1 }
            if mark == "," { newLine() }
            if mark == ":" { output.append(UInt8(ascii: " ")) }
            previous = UInt8(mark.value)
        }
        return output
    }

    private func write(to output: inout [UInt8]) {
        switch self {
        case .object(let members):
            output.append(UInt8(ascii: "{"))
            for (index, member) in members.enumerated() {
                if index > 0 { output.append(UInt8(ascii: ",")) }
                Self.write(member.name, to: &output)
                output.append(UInt8(ascii: ":"))
                member.value.write(to: &output)
            }
            output.append(UInt8(ascii: "}"))
        case .array(let elements):
            output.append(UInt8(ascii: "["))
            for (index, element) in elements.enumerated() {
                if index > 0 { output.append(UInt8(ascii: ",")) }
                element.write(to: &output)
            }
            output.append(UInt8(ascii: "]"))
        case .string(let text): Self.write(text, to: &output)
        case .integer(let number): output += String(number).utf8
        case .number(let number) where number.isFinite:
            output += (Int64(exactly: number).map { String($0) } ?? String(number)).utf8
        case .boolean(let flag): output += String(flag).utf8
        case .null, .number: output += "null".utf8
        case .raw(let text): output += text
        }
    }

    /// Like Go, also escapes `<`, `>`, `&` and the Unicode line separators.
    private static func write(_ text: String, to output: inout [UInt8]) {
        output.append(UInt8(ascii: "\""))
        for scalar in text.unicodeScalars {
            switch scalar {
            case "\"": output += #"\""#.utf8
            case "\\": output += #"\\"#.utf8
            case "\n": output += #"\n"#.utf8
            case "\r": output += #"\r"#.utf8
            case "\t": output += #"\t"#.utf8
            case "\u{8}": output += #"\b"#.utf8
            case "\u{c}": output += #"\f"#.utf8
            case "\0"..<" ", "<", ">", "&", "\u{2028}", "\u{2029}": output += escape(scalar)
            case " "..."\u{7F}": output.append(UInt8(scalar.value))
            default: output += scalar.utf8
            }
        }
        output.append(UInt8(ascii: "\""))
    }

    static func escape(_ scalar: Unicode.Scalar) -> String.UTF8View {
        ("\\u" + String(scalar.value, width: 4, radix: 16)).utf8
    }
}

/// Tracks string literals during a bytewise pass over valid JSON text.
struct JSONStringTracker {
    private var isQuoted = false
    private var isEscaped = false

    /// Consumes the next byte, and returns whether it belongs to a string, including its quotes.
    mutating func isInside(_ byte: UInt8) -> Bool {
        let isQuote = byte == UInt8(ascii: "\"") && !isEscaped
        isEscaped = byte == UInt8(ascii: "\\") && !isEscaped
        if isQuote { isQuoted.toggle() }
        return isQuoted || isQuote
    }
}

/// Embeds arbitrary JSON in `Codable` types. The encoder chooses the order of members; decoding sorts them.
extension JSONValue: Codable {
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
        } else if let elements = try? value.decode([JSONValue].self) {
            self = .array(elements)
        } else {
            self.init(sorting: try value.decode([String: JSONValue].self))
        }
    }

    package func encode(to encoder: any Encoder) throws {
        var value = encoder.singleValueContainer()
        switch self {
        case .object(let members): try value.encode(Dictionary(members.map { ($0.name, $0.value) }) { $1 })
        case .array(let elements): try value.encode(elements)
        case .string(let text): try value.encode(text)
        case .integer(let number): try value.encode(number)
        case .number(let number): try value.encode(number)
        case .boolean(let flag): try value.encode(flag)
        case .null: try value.encodeNil()
        case .raw(let text):
            // The parser would round an integer above `Int64.max`.
            if let number = UInt64(String(decoding: text, as: UTF8.self)) { return try value.encode(number) }
            try value.encode(JSONValue(parsing: text))
        }
    }
}

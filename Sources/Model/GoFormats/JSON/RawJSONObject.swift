/// A JSON object whose values stay unparsed, like Go's `map[string]json.RawMessage`.
///
/// Use it to change a few members of a foreign document, such as an image config. The other values keep their member
/// order and the spelling of their numbers and strings.
package struct RawJSONObject: Sendable, JSONConvertible {
    /// The compact text of each value.
    ///
    /// Names keep their escapes, and the last of duplicate names wins.
    package var members: [String: [UInt8]] = [:]

    package init() {}

    /// Returns nil if the text is not a JSON object.
    package init?(_ text: [UInt8]) {
        var parser = JSONParser(text)
        let isValid = parser.list("{", "}") { parser in
            guard let name = parser.rawValue(), name.first == UInt8(ascii: "\""), parser.take(":"),
                let value = parser.rawValue()
            else { return false }
            members[String(decoding: name.dropFirst().dropLast(), as: UTF8.self)] = value
            return true
        }
        guard isValid, parser.isAtEnd() else { return nil }
    }

    /// Removes the white space from any JSON value.
    ///
    /// Returns nil if the text is not valid JSON.
    package static func compact(_ text: [UInt8]) -> [UInt8]? {
        var parser = JSONParser(text)
        let value = parser.rawValue()
        return parser.isAtEnd() ? value : nil
    }

    /// Returns the compact text of each element, or nil if the text is not a JSON array.
    package static func elements(_ text: [UInt8]) -> [[UInt8]]? {
        var parser = JSONParser(text)
        var elements: [[UInt8]] = []
        let isValid = parser.list("[", "]") { parser in parser.rawValue().map { elements.append($0) } != nil }
        return isValid && parser.isAtEnd() ? elements : nil
    }

    /// The object with its members sorted by name, as Go writes a map.
    package var json: JSONValue {
        var text = Array("{".utf8)
        for (name, value) in members.sorted(by: { $0.key < $1.key }) {
            text += "\(text.count > 1 ? "," : "")\"\(name)\":".utf8
            text += value
        }
        return .raw(text + "}".utf8)
    }
}

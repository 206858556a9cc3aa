/// One dashboard item as a line: its key, a tab and a JSON object.
///
/// Fields without a value are omitted. Texts come from clients and steps, so they are truncated and never contain a
/// line break.
package struct ItemLine: Sendable {
    /// The default maximum size of a text field in bytes: several screen widths.
    package static let textBytesMax = 400

    package let key: String
    private var fields: [UInt8] = []

    /// `key` must not contain control characters.
    package init(_ key: String) { self.key = key }

    /// The line without a newline.
    package var bytes: [UInt8] { Array(key.utf8) + [UInt8(ascii: "\t")] + object }

    /// The line without its key.
    package var object: [UInt8] { [UInt8(ascii: "{")] + fields + [UInt8(ascii: "}")] }

    /// Adds a text, unless it is empty.
    package mutating func add(_ name: String, _ text: String?, bytesMax: Int = ItemLine.textBytesMax) {
        guard let text, !text.isEmpty else { return }
        add(name, json: Self.quoted(text, bytesMax))
    }

    /// Adds a number, unless it is nil.
    package mutating func add(_ name: String, number: Int64?) {
        if let number { add(name, json: Array(String(number).utf8)) }
    }

    /// Adds a count, unless it is 0.
    package mutating func add(_ name: String, count: Int) { add(name, number: count == 0 ? nil : Int64(count)) }

    /// Adds nanoseconds since 1970 as milliseconds.
    package mutating func add(_ name: String, time: Int64?) { add(name, number: time.map { $0 / 1_000_000 }) }

    /// Adds seconds as milliseconds.
    package mutating func add(_ name: String, seconds: Double?) {
        add(name, number: seconds.flatMap { Int64(exactly: ($0 * 1_000).rounded()) })
    }

    /// Adds a list of texts, unless it is empty.
    package mutating func add(_ name: String, texts: [String]) {
        add(name, list: texts.map { Self.quoted($0, Self.textBytesMax) })
    }

    /// Adds the objects of other lines as a list, unless it is empty.
    package mutating func add(_ name: String, objects: [ItemLine]) { add(name, list: objects.map(\.object)) }

    /// Adds the `object` of another line that was stored as text, unless it is nil.
    package mutating func add(_ name: String, object: String?) {
        if let object { add(name, json: object.utf8.filter { $0 >= 0x20 }) }
    }

    private mutating func add(_ name: String, list: [[UInt8]]) {
        guard !list.isEmpty else { return }
        add(name, json: [UInt8(ascii: "[")] + list.joined(separator: [UInt8(ascii: ",")]) + [UInt8(ascii: "]")])
    }

    private mutating func add(_ name: String, json: [UInt8]) {
        fields += Array("\(fields.isEmpty ? "" : ",")\"\(name)\":".utf8)
        fields += json
    }

    private static func quoted(_ text: String, _ bytesMax: Int) -> [UInt8] {
        var bytes = [UInt8(ascii: "\"")]
        for byte in text.utf8 {
            // Do not truncate inside a character.
            if bytes.count > bytesMax, !UTF8.isContinuation(byte) {
                bytes += Array("…".utf8)
                break
            }
            switch byte {
            case UInt8(ascii: "\""), UInt8(ascii: "\\"): bytes += [UInt8(ascii: "\\"), byte]
            case UInt8(ascii: "\n"): bytes += [UInt8(ascii: "\\"), UInt8(ascii: "n")]
            case ..<0x20, 0x7F: bytes.append(UInt8(ascii: " "))
            default: bytes.append(byte)
            }
        }
        return bytes + [UInt8(ascii: "\"")]
    }
}

/// A JSON object in the bytes that Go gives BuildKit's messages: members in the order of their fields, nothing that is
/// zero, no white space.
///
/// BuildKit's keys are digests of such text, so every byte counts.
struct GoObject {
    private var members: [UInt8] = []

    /// The whole object as text.
    var json: [UInt8] { [UInt8(ascii: "{")] + members + [UInt8(ascii: "}")] }

    mutating func add(_ name: String, _ text: String) {
        guard !text.isEmpty else { return }
        add(name, raw: Self.quoted(text))
    }

    mutating func add(_ name: String, _ number: some BinaryInteger) {
        guard number != 0 else { return }
        add(name, raw: Array(String(number).utf8))
    }

    mutating func add(_ name: String, _ flag: Bool) {
        guard flag else { return }
        add(name, raw: Array("true".utf8))
    }

    mutating func add(_ name: String, _ texts: [String]) { add(name, list: texts.map(Self.quoted)) }

    /// A message that is there counts even when all its fields are zero.
    mutating func add(_ name: String, _ object: GoObject?) {
        guard let object else { return }
        add(name, raw: object.json)
    }

    mutating func add(_ name: String, _ objects: [GoObject]) { add(name, list: objects.map(\.json)) }

    /// Values that are JSON text already; left out when there are none.
    mutating func add(_ name: String, list: [[UInt8]]) {
        guard !list.isEmpty else { return }
        add(name, raw: Self.array(list))
    }

    /// A value that is JSON text already.
    mutating func add(_ name: String, raw value: [UInt8]) {
        if !members.isEmpty { members.append(UInt8(ascii: ",")) }
        members += Self.quoted(name)
        members.append(UInt8(ascii: ":"))
        members += value
    }

    static func array(_ values: [[UInt8]]) -> [UInt8] {
        [UInt8(ascii: "[")] + values.joined(separator: [UInt8(ascii: ",")]) + [UInt8(ascii: "]")]
    }

    /// Go also escapes what HTML would read.
    static func quoted(_ text: String) -> [UInt8] {
        var out = [UInt8(ascii: "\"")]
        for scalar in text.unicodeScalars {
            switch scalar {
            case "\"": out += "\\\"".utf8
            case "\\": out += "\\\\".utf8
            case "\n": out += "\\n".utf8
            case "\r": out += "\\r".utf8
            case "\t": out += "\\t".utf8
            case "\u{8}": out += "\\b".utf8
            case "\u{c}": out += "\\f".utf8
            case "<", ">", "&", "\u{2028}", "\u{2029}": out += escape(scalar)
            case _ where scalar.value < 0x20: out += escape(scalar)
            default: out += String(scalar).utf8
            }
        }
        return out + [UInt8(ascii: "\"")]
    }

    private static func escape(_ scalar: Unicode.Scalar) -> [UInt8] {
        let hex = String(scalar.value, radix: 16)
        return Array(("\\u" + String(repeating: "0", count: 4 - hex.count) + hex).utf8)
    }

    /// Bytes as Go writes them: a string of padded base64 (RFC 4648 §4).
    static func base64(_ bytes: some Collection<UInt8>) -> [UInt8] {
        let letters = Array("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/".utf8)
        var out = [UInt8(ascii: "\"")]
        out.reserveCapacity(bytes.count * 4 / 3 + 6)
        var rest = bytes[...]
        while !rest.isEmpty {
            let group = Array(rest.prefix(3))
            rest = rest.dropFirst(3)
            let bits = group.reduce(0) { $0 << 8 | Int($1) } << (8 * (3 - group.count))
            for place in 0..<4 {
                out.append(place <= group.count ? letters[bits >> (18 - 6 * place) & 63] : UInt8(ascii: "="))
            }
        }
        return out + [UInt8(ascii: "\"")]
    }
}

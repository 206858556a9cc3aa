internal import FoundationEssentials

/// Reads the JSON that SwiftProtobuf has written, many times faster than `JSONNode.init(from:)`, which learns the kind of a
/// value by failing at all others.
struct CompactJSON {
    /// Protobuf's messages are less deep; the reader is recursive.
    private static let depthMax = 64

    private let bytes: [UInt8]
    private var position = 0

    private init(bytes: [UInt8]) { self.bytes = bytes }

    /// Nil for a text with blanks between its values or with fractions, and for one that is not whole.
    static func node(of bytes: [UInt8]) -> JSONNode? {
        var reader = CompactJSON(bytes: bytes)
        let node = reader.value(depth: 0)
        return reader.position == bytes.count ? node : nil
    }

    private mutating func value(depth: Int) -> JSONNode? {
        guard depth < Self.depthMax else { return nil }
        if take("{") {
            var members: [String: JSONNode] = [:]
            while !take("}") {
                guard members.isEmpty || take(","), take("\""), let name = string(), take(":"),
                    let member = value(depth: depth + 1)
                else { return nil }
                members[name] = member
            }
            return .object(members)
        }
        if take("[") {
            var list: [JSONNode] = []
            while !take("]") {
                guard list.isEmpty || take(","), let element = value(depth: depth + 1) else { return nil }
                list.append(element)
            }
            return .array(list)
        }
        if take("\"") { return string().map { .string($0) } }
        let start = position
        while position < bytes.count, !(isAt(",") || isAt("]") || isAt("}")) { position += 1 }
        switch String(decoding: bytes[start..<position], as: UTF8.self) {
        case "true": return .boolean(true)
        case "false": return .boolean(false)
        case "null": return .null
        case let word: return Int64(word).map { .integer($0) }
        }
    }

    /// Behind the opening quote.
    private mutating func string() -> String? {
        let start = position
        var hasEscapes = false
        while !take("\"") {
            if take("\\") { hasEscapes = true }
            guard position < bytes.count else { return nil }
            position += 1
        }
        guard hasEscapes else { return String(decoding: bytes[start..<position - 1], as: UTF8.self) }
        return try? JSONDecoder().decode(String.self, from: Data(bytes[start - 1..<position]))
    }

    private func isAt(_ mark: Unicode.Scalar) -> Bool {
        position < bytes.count && bytes[position] == UInt8(ascii: mark)
    }

    private mutating func take(_ mark: Unicode.Scalar) -> Bool {
        guard isAt(mark) else { return false }
        position += 1
        return true
    }
}

extension JSONValue {
    /// Parses JSON text (RFC 8259); many times faster than `JSONDecoder`.
    ///
    /// Returns nil for invalid text.
    package init?(parsing text: [UInt8]) {
        var parser = JSONParser(text)
        guard let value = parser.value(), parser.isAtEnd() else { return nil }
        self = value
    }
}

/// A recursive-descent JSON parser.
///
/// Its methods return nil or false for invalid text.
struct JSONParser {
    /// Limits the recursion on untrusted input.
    private static let depthMax = 128

    private let bytes: [UInt8]
    private var position = 0
    private var depth = 0

    init(_ bytes: [UInt8]) { self.bytes = bytes }

    private var current: Unicode.Scalar? { position < bytes.count ? Unicode.Scalar(bytes[position]) : nil }

    private static func isSpace(_ byte: UInt8) -> Bool { byte == 0x20 || byte == 0x09 || byte == 0x0A || byte == 0x0D }

    private mutating func skipSpace() { while position < bytes.count, Self.isSpace(bytes[position]) { position += 1 } }

    mutating func isAtEnd() -> Bool {
        skipSpace()
        return position == bytes.count
    }

    mutating func take(_ mark: Unicode.Scalar) -> Bool {
        skipSpace()
        return takeAdjacent(mark)
    }

    private mutating func takeAdjacent(_ mark: Unicode.Scalar) -> Bool {
        guard current == mark else { return false }
        position += 1
        return true
    }

    /// Reads an object or array by calling `item` for each member or element.
    mutating func list(_ open: Unicode.Scalar, _ close: Unicode.Scalar, item: (inout JSONParser) -> Bool) -> Bool {
        guard depth < Self.depthMax, take(open) else { return false }
        if take(close) { return true }
        depth += 1
        defer { depth -= 1 }
        repeat { guard item(&self) else { return false } } while take(",")
        return take(close)
    }

    /// Reads a value as compact text.
    ///
    /// Like Go's encoder, escapes `<`, `>` and `&`.
    mutating func rawValue() -> [UInt8]? {
        let start = position
        guard value(discarding: true) != nil else { return nil }
        var text: [UInt8] = []
        text.reserveCapacity(position - start)
        var strings = JSONStringTracker()
        for byte in bytes[start..<position] where strings.isInside(byte) || !Self.isSpace(byte) {
            switch Unicode.Scalar(byte) {
            case "<", ">", "&": text += JSONValue.escape(Unicode.Scalar(byte))
            default: text.append(byte)
            }
        }
        return text
    }

    /// Reads a value.
    ///
    /// With `discarding` it only validates, and the result is a placeholder.
    mutating func value(discarding: Bool = false) -> JSONValue? {
        skipSpace()
        switch current {
        case "{":
            var members: [JSONValue.Member] = []
            let isValid = list("{", "}") { parser in
                guard let name = parser.string(discarding: discarding), parser.take(":"),
                    let value = parser.value(discarding: discarding)
                else { return false }
                if !discarding { members.append(JSONValue.Member(name, value)) }
                return true
            }
            return isValid ? .object(members) : nil
        case "[":
            var elements: [JSONValue] = []
            let isValid = list("[", "]") { parser in
                guard let value = parser.value(discarding: discarding) else { return false }
                if !discarding { elements.append(value) }
                return true
            }
            return isValid ? .array(elements) : nil
        case "\"": return string(discarding: discarding).map { .string($0) }
        case "t": return keyword("true", .boolean(true))
        case "f": return keyword("false", .boolean(false))
        case "n": return keyword("null", .null)
        default: return number()
        }
    }

    private mutating func keyword(_ text: String, _ value: JSONValue) -> JSONValue? {
        text.unicodeScalars.allSatisfy { takeAdjacent($0) } ? value : nil
    }

    private mutating func number() -> JSONValue? {
        let start = position
        _ = takeAdjacent("-")
        guard takeAdjacent("0") || takeDigits(), !takeAdjacent(".") || takeDigits() else { return nil }
        if takeAdjacent("e") || takeAdjacent("E") {
            _ = takeAdjacent("+") || takeAdjacent("-")
            guard takeDigits() else { return nil }
        }
        let text = String(decoding: bytes[start..<position], as: UTF8.self)
        return Int64(text).map { .integer($0) } ?? Double(text).map { .number($0) }
    }

    private mutating func takeDigits() -> Bool {
        let start = position
        while let digit = current, ("0"..."9").contains(digit) { position += 1 }
        return position > start
    }

    private mutating func string(discarding: Bool) -> String? {
        guard take("\"") else { return nil }
        var text: [UInt8] = []
        while position < bytes.count, bytes[position] >= 0x20 {
            if takeAdjacent("\"") { return String(decoding: text, as: UTF8.self) }
            if takeAdjacent("\\") {
                guard let scalar = escapedScalar() else { return nil }
                if !discarding { text += scalar.utf8 }
            } else {
                if !discarding { text.append(bytes[position]) }
                position += 1
            }
        }
        return nil
    }

    private mutating func escapedScalar() -> Unicode.Scalar? {
        guard let letter = current else { return nil }
        position += 1
        switch letter {
        case "\"", "\\", "/": return letter
        case "b": return "\u{8}"
        case "f": return "\u{c}"
        case "n": return "\n"
        case "r": return "\r"
        case "t": return "\t"
        case "u": break
        default: return nil
        }
        guard let unit = codeUnit() else { return nil }
        if let scalar = Unicode.Scalar(unit) { return scalar }
        let end = position
        if unit < 0xDC00, takeAdjacent("\\"), takeAdjacent("u"), let low = codeUnit(), (0xDC00...0xDFFF).contains(low) {
            return Unicode.Scalar(0x10000 + (unit - 0xD800) << 10 + (low - 0xDC00))
        }
        // Go replaces an unpaired surrogate.
        position = end
        return "\u{FFFD}"
    }

    private mutating func codeUnit() -> UInt32? {
        var unit: UInt32 = 0
        for _ in 0..<4 {
            guard let digit = current.flatMap({ Character($0).hexDigitValue }) else { return nil }
            unit = unit << 4 | UInt32(digit)
            position += 1
        }
        return unit
    }
}

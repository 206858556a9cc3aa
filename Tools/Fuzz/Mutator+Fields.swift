/// Mutates the fields of text: protobuf's text format, JSON and Dockerfiles.
///
/// Most results still parse, so they reach the code behind the decoders.
extension Mutator {
    /// The limits of integer types, of seconds and hours in 64-bit nanoseconds, and of years with four digits.
    private static let numbers = """
        0 0 1 1 2 3 4 7 -1 -1 -2 255 1023 1024 65535 65536 9999999 2147483647 -2147483648 4294967295 \
        2562047 9223372036 9223372037 -9223372037 253402300800 1099511627776 4611686018427387904 \
        9223372036854775807 9223372036854775807 -9223372036854775808 -9223372036854775807 18446744073709551615 1e308
        """.split(separator: " ").map { Array($0.utf8) }

    /// Separators, and characters that Swift joins with their neighbour or treats as digits.
    private static let words =
        (#"/ . .. ../.. * ** ? [ ! = , : :// - % $ # \\ \0 \r\n null nan true false ٣ ½ İ"#
        .split(separator: " ") + ["", "", " ", "\r", "\r\n", "\u{301}", "\u{600}"]).map { Array($0.utf8) }

    private enum Field: CaseIterable { case number, word, string, block, line }

    /// Replaces, removes or repeats a field of `bytes`, or inserts one of an input in `corpus`.
    mutating func mutateField(_ bytes: inout [UInt8], _ corpus: [[UInt8]]) {
        let kind = pick(Field.allCases + [.number, .number, .string])
        let other = pick(corpus)
        guard let range = Self.find(kind, in: bytes, from: below(bytes.count)) else { return }
        let own = Array(bytes[range])
        let foreign = Self.find(kind, in: other, from: below(other.count)).map { Array(other[$0]) } ?? []
        let choices: [[UInt8]]
        switch kind {
        case .number: choices = Self.numbers
        case .word, .string:
            let word = pick(Self.words)
            let long = Array(repeatElement(own + word, count: pick([2, 70, 300])).joined())
            choices = [word, word, word + own, own + word, foreign, foreign, pick(Self.numbers), long]
        case .block: choices = [[], foreign, own + own, own + [UInt8(ascii: ",")] + own, own + foreign]
        case .line: choices = [[], foreign, own + own, own + foreign]
        }
        bytes.replaceSubrange(range, with: pick(choices))
    }

    /// Returns the variants of `bytes` in which one number has an extreme value, or one string is empty.
    ///
    /// A slow target would need hours to get all of them by chance.
    static func boundaryCases(of bytes: [UInt8]) -> [[UInt8]] {
        let extremes = [.min, -1, 2_562_047, Int(Int32.max), Int(UInt32.max), .max].map { String($0) }
        var cases: [[UInt8]] = []
        for (kind, values) in [(Field.number, extremes), (.string, [""])] {
            var place = 0
            while let range = find(kind, in: bytes, from: place) {
                place = range.upperBound
                for value in values { cases.append(Array(bytes[..<range.lowerBound]) + value.utf8 + bytes[place...]) }
            }
        }
        return cases
    }

    private mutating func pick<Element>(_ elements: [Element]) -> Element { elements[below(elements.count)] }

    /// Returns the first field of a kind at or after `place`, or nil if there is none.
    private static func find(_ kind: Field, in bytes: [UInt8], from place: Int) -> Range<Int>? {
        func run(_ isPart: (Unicode.Scalar) -> Bool) -> Range<Int>? {
            guard let inner = bytes[place...].firstIndex(where: { isPart(.init($0)) }) else { return nil }
            let before = bytes[..<inner].lastIndex { !isPart(.init($0)) } ?? -1
            return before + 1..<(bytes[inner...].firstIndex { !isPart(.init($0)) } ?? bytes.count)
        }
        switch kind {
        case .number:
            return run { $0 >= "0" && $0 <= "9" }.map {
                bytes[..<$0.lowerBound].last == UInt8(ascii: "-") ? $0.lowerBound - 1..<$0.upperBound : $0
            }
        case .word: return run { $0 >= "a" && $0 <= "z" || $0 >= "A" && $0 <= "Z" }
        case .line: return run { $0 != "\n" }.map { $0.lowerBound..<min(bytes.count, $0.upperBound + 1) }
        case .string:
            guard let opening = bytes[place...].firstRange(of: #":""#.utf8) else { return nil }
            return bytes[opening.upperBound...].firstIndex(of: UInt8(ascii: "\"")).map { opening.upperBound..<$0 }
        case .block:
            guard let brace = bytes[place...].firstIndex(of: UInt8(ascii: "{")) else { return nil }
            // In protobuf's text format, the field's name precedes the brace.
            let before = bytes[..<brace].lastIndex { !Unicode.Scalar($0).properties.isIDContinue } ?? -1
            var depth = 0
            let end = bytes[brace...].firstIndex {
                if $0 == UInt8(ascii: "{") { depth += 1 }
                if $0 == UInt8(ascii: "}") { depth -= 1 }
                return depth == 0
            }
            return end.map { before + 1..<$0 + 1 }
        }
    }
}

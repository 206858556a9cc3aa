/// A regular expression as a tree.
indirect enum RegexNode {
    case empty
    case scalar(ScalarSet)
    case position(RegexPosition)
    /// A group whose text is kept; groups are numbered from 1.
    case capture(Int, RegexNode)
    case sequence([RegexNode])
    /// The first that fits counts.
    case choice([RegexNode])
    case repeated(RegexNode, min: Int, max: Int?, isGreedy: Bool)
}

/// A condition on a place between two characters.
enum RegexPosition {
    case textStart, textEnd, lineStart, lineEnd, wordEdge, noWordEdge

    func holds(at index: Int, in text: [Unicode.Scalar]) -> Bool {
        switch self {
        case .textStart: index == 0
        case .textEnd: index == text.count
        case .lineStart: index == 0 || text[index - 1] == "\n"
        case .lineEnd: index == text.count || text[index] == "\n"
        case .wordEdge: Self.isEdge(index, in: text)
        case .noWordEdge: !Self.isEdge(index, in: text)
        }
    }

    private static func isEdge(_ index: Int, in text: [Unicode.Scalar]) -> Bool {
        let before = index > 0 && ScalarSet.word.contains(text[index - 1])
        let after = index < text.count && ScalarSet.word.contains(text[index])
        return before != after
    }
}

/// Characters that one place of a pattern takes.
struct ScalarSet {
    var ranges: [ClosedRange<UInt32>]
    var isNegated = false
    var ignoresCase = false

    static let digit = ScalarSet(ranges: [0x30...0x39])
    static let space = ScalarSet(ranges: [0x09...0x0A, 0x0C...0x0D, 0x20...0x20])
    static let word = ScalarSet(ranges: [0x30...0x39, 0x41...0x5A, 0x5F...0x5F, 0x61...0x7A])
    static let any = ScalarSet(ranges: [0...0x10FFFF])
    static let notNewline = ScalarSet(ranges: [0x0A...0x0A], isNegated: true)

    /// Named sets, as in `[[:alpha:]]`.
    static let named: [String: [ClosedRange<UInt32>]] = [
        "alnum": [0x30...0x39, 0x41...0x5A, 0x61...0x7A], "alpha": [0x41...0x5A, 0x61...0x7A], "ascii": [0...0x7F],
        "blank": [0x09...0x09, 0x20...0x20], "cntrl": [0...0x1F, 0x7F...0x7F], "digit": [0x30...0x39],
        "graph": [0x21...0x7E], "lower": [0x61...0x7A], "print": [0x20...0x7E],
        "punct": [0x21...0x2F, 0x3A...0x40, 0x5B...0x60, 0x7B...0x7E], "space": [0x09...0x0D, 0x20...0x20],
        "upper": [0x41...0x5A], "word": [0x30...0x39, 0x41...0x5A, 0x5F...0x5F, 0x61...0x7A],
        "xdigit": [0x30...0x39, 0x41...0x46, 0x61...0x66],
    ]

    /// What a set leaves out, as ranges of their own.
    static func complement(of ranges: [ClosedRange<UInt32>]) -> [ClosedRange<UInt32>] {
        var result: [ClosedRange<UInt32>] = []
        var next: UInt32 = 0
        for range in ranges.sorted(by: { $0.lowerBound < $1.lowerBound }) {
            if range.lowerBound > next { result.append(next...range.lowerBound - 1) }
            next = max(next, range.upperBound + 1)
        }
        if next <= 0x10FFFF { result.append(next...0x10FFFF) }
        return result
    }

    func contains(_ scalar: Unicode.Scalar) -> Bool {
        var found = ranges.contains { $0.contains(scalar.value) }
        if !found, ignoresCase {
            let others = [scalar.properties.lowercaseMapping, scalar.properties.uppercaseMapping]
            found = others.contains { other in
                let scalars = Array(other.unicodeScalars)
                return scalars.count == 1 && ranges.contains { $0.contains(scalars[0].value) }
            }
        }
        return found != isNegated
    }
}

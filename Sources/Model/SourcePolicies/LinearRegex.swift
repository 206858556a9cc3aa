/// A regular expression of a policy, in the syntax and with the matches of Go.
///
/// Patterns come from clients. The time of a match is bounded by pattern times text, whatever they are: all ways
/// through the pattern advance together, character by character, and the preferred one wins.
package struct LinearRegex: Sendable {
    /// Longest program; a pattern such as `(a{1000}){1000}` is refused.
    static let instructionsMax = 10_000

    private enum Instruction: Sendable {
        case scalar(ScalarSet)
        case position(RegexPosition)
        case save(Int)
        /// Goes on at the first place, or else at the second.
        case split(Int, Int)
        case jump(Int)
        case accept
    }

    /// Where a match and its groups begin and end, in scalars; -1 for a group without a part.
    private typealias Bounds = [Int]

    private struct Path {
        var place: Int
        var bounds: Bounds
    }

    private let pattern: String
    private var program: [Instruction] = []
    private let boundsCount: Int
    private let groupNames: [String: Int]

    package init(_ pattern: String) throws(RegexError) {
        self.pattern = pattern
        var parser = RegexParser(pattern)
        let node = try parser.parse()
        boundsCount = 2 * (parser.groupCount + 1)
        groupNames = parser.groupNames
        try add(.save(0))
        try emit(node)
        try add(.save(1))
        try add(.accept)
    }

    // MARK: Compiling

    private mutating func add(_ instruction: Instruction) throws(RegexError) {
        guard program.count < Self.instructionsMax else {
            throw RegexError(pattern: pattern, reason: "expression too large")
        }
        program.append(instruction)
    }

    private mutating func emit(_ node: RegexNode) throws(RegexError) {
        switch node {
        case .empty: break
        case .scalar(let set): try add(.scalar(set))
        case .position(let position): try add(.position(position))
        case .capture(let number, let node):
            try add(.save(2 * number))
            try emit(node)
            try add(.save(2 * number + 1))
        case .sequence(let nodes): for node in nodes { try emit(node) }
        case .choice(let nodes): try emitChoice(nodes)
        case .repeated(let node, let min, let max, let isGreedy):
            for _ in 0..<min { try emit(node) }
            if let max {
                for _ in min..<max { try emitOptional(node, isGreedy: isGreedy, loops: false) }
            } else {
                try emitOptional(node, isGreedy: isGreedy, loops: true)
            }
        }
    }

    private mutating func emitChoice(_ nodes: [RegexNode]) throws(RegexError) {
        var ends: [Int] = []
        for node in nodes.dropLast() {
            let split = program.count
            try add(.split(split + 1, split + 1))
            try emit(node)
            ends.append(program.count)
            try add(.jump(0))
            program[split] = .split(split + 1, program.count)
        }
        if let last = nodes.last { try emit(last) }
        for end in ends { program[end] = .jump(program.count) }
    }

    private mutating func emitOptional(_ node: RegexNode, isGreedy: Bool, loops: Bool) throws(RegexError) {
        let split = program.count
        try add(.split(split + 1, split + 1))
        try emit(node)
        if loops { try add(.jump(split)) }
        program[split] = isGreedy ? .split(split + 1, program.count) : .split(program.count, split + 1)
    }

    // MARK: Matching

    /// Whether the pattern fits anywhere in a text.
    package func matches(_ text: String) -> Bool { firstMatch(in: Array(text.unicodeScalars), from: 0) != nil }

    private func firstMatch(in text: [Unicode.Scalar], from start: Int) -> Bounds? {
        var paths: [Path] = []
        var found: Bounds?
        // The round in which a place was last reached: a better path came first then.
        var reached = [Int](repeating: -1, count: program.count)
        for index in start...text.count {
            if found == nil {
                follow(
                    Path(place: 0, bounds: Bounds(repeating: -1, count: boundsCount)), at: index, in: text, &paths,
                    &reached)
            }
            if paths.isEmpty, found != nil { break }
            var advanced: [Path] = []
            for path in paths {
                guard case .scalar(let set) = program[path.place] else {
                    // Accepted: paths behind this one are worse.
                    found = path.bounds
                    break
                }
                guard index < text.count, set.contains(text[index]) else { continue }
                follow(Path(place: path.place + 1, bounds: path.bounds), at: index + 1, in: text, &advanced, &reached)
            }
            paths = advanced
        }
        return found
    }

    /// Adds the places to which a path leads without another character, the preferred ones first.
    private func follow(
        _ path: Path, at index: Int, in text: [Unicode.Scalar], _ paths: inout [Path], _ reached: inout [Int]
    ) {
        var open = [path]
        while var path = open.popLast() {
            guard reached[path.place] != index else { continue }
            reached[path.place] = index
            switch program[path.place] {
            case .scalar, .accept: paths.append(path)
            case .position(let position):
                guard position.holds(at: index, in: text) else { continue }
                open.append(Path(place: path.place + 1, bounds: path.bounds))
            case .save(let bound):
                path.bounds[bound] = index
                open.append(Path(place: path.place + 1, bounds: path.bounds))
            case .split(let first, let second):
                open.append(Path(place: second, bounds: path.bounds))
                open.append(Path(place: first, bounds: path.bounds))
            case .jump(let place): open.append(Path(place: place, bounds: path.bounds))
            }
        }
    }

    // MARK: Replacing

    /// The text with each match replaced by `template`, in which `$1`, `${1}` and `${name}` stand for groups.
    package func replacing(in string: String, with template: String) -> String {
        let text = Array(string.unicodeScalars)
        var result = String.UnicodeScalarView()
        var (searched, copied) = (0, 0)
        while searched <= text.count, let match = firstMatch(in: text, from: searched) {
            result.append(contentsOf: text[copied..<match[0]])
            // No empty match right behind another one.
            if match[1] > copied || match[0] == 0 { result.append(contentsOf: expand(template, match, text)) }
            copied = match[1]
            searched = max(searched + 1, match[1])
        }
        result.append(contentsOf: text[min(copied, text.count)...])
        return String(result)
    }

    /// The template for the first match; nil when there is none.
    package func expanding(_ template: String, for string: String) -> String? {
        let text = Array(string.unicodeScalars)
        guard let match = firstMatch(in: text, from: 0) else { return nil }
        return String(expand(template, match, text))
    }

    private func expand(_ template: String, _ match: Bounds, _ text: [Unicode.Scalar]) -> String.UnicodeScalarView {
        var result = String.UnicodeScalarView()
        var rest = Substring(template).unicodeScalars
        while let scalar = rest.popFirst() {
            guard scalar == "$" else {
                result.append(scalar)
                continue
            }
            if rest.first == "$" {
                result.append("$")
                rest.removeFirst()
                continue
            }
            let hasBraces = rest.first == "{"
            let name = rest.dropFirst(hasBraces ? 1 : 0).prefix {
                $0 == "_" || $0.properties.isAlphabetic || ScalarSet.digit.contains($0)
            }
            let after = rest[name.endIndex...]
            guard !name.isEmpty, !hasBraces || after.first == "}" else {
                result.append("$")
                continue
            }
            rest = hasBraces ? after.dropFirst() : after
            if let group = Int(String(name)) ?? groupNames[String(name)], group < match.count / 2,
                match[2 * group] >= 0
            {
                result.append(contentsOf: text[match[2 * group]..<match[2 * group + 1]])
            }
        }
        return result
    }
}

internal import Foundation
internal import GoFormats

/// The common forms of Go's `text/template`, applied to JSON.
///
/// It has fields, variables of `range`, pipelines, `if`, `with`, `range` and `else`, and the functions in `call`. A field
/// matches the member with the same name in any case, as `.GCPolicy` does `gcPolicy`.
struct GoTemplate {
    /// Commands that are joined with `|`; each is a list of terms.
    private typealias Pipeline = [[Term]]

    private enum Term {
        case constant(JSONValue)
        /// Fields of a variable, or of the current value if the variable is empty.
        case path(variable: String, fields: [String])
        case function(String)
        case group(Pipeline, fields: [String])
    }

    private enum Node {
        case text(String)
        case print(Pipeline)
        case block(keyword: String, variables: [String], Pipeline, body: [Node], otherwise: [Node])
    }

    private static let functions = ["eq", "index", "json", "len", "ne", "not", "printf", "println"]

    private let text: String
    private var nodes: [Node] = []

    init(_ text: String) throws(CommandError) {
        self.text = text
        var rest = text[...]
        let parsed = try parseNodes(&rest)
        guard parsed.end == nil else { throw failure("{{\(parsed.end ?? "")}} has no if, with or range") }
        nodes = parsed.nodes
    }

    /// `omitted` has the values of the fields that Go leaves out of JSON when they are empty, by lowercase name.
    func render(_ value: JSONValue, omitted: [String: JSONValue] = [:]) throws(CommandError) -> String {
        try render(nodes, Scope(values: ["": value, "$": value], omitted: omitted))
    }

    private func failure(_ reason: String) -> CommandError {
        CommandError(usage: "--format \(text): \(reason); '{{json .}}' prints all fields")
    }

    // MARK: Parsing

    /// Parses up to and including the next `end` or `else`, and returns which it was.
    private func parseNodes(_ rest: inout Substring) throws(CommandError) -> (nodes: [Node], end: String?) {
        var nodes: [Node] = []
        while let match = rest.firstMatch(of: /(?:\s*\{\{-\s|\{\{)((?:"(?:\\.|[^"\\])*"|[^"])*?)(?:\s-\}\}\s*|\}\})/) {
            nodes.append(.text(String(rest[..<match.range.lowerBound])))
            rest = rest[match.range.upperBound...]
            var words = match.1.matches(of: /"(?:\\.|[^"\\])*"|`[^`]*`|:=|\)[.\w]*|[|(,]|[^\s|(),:]+|\S/).map {
                String($0.0)
            }[...]
            if words == ["end"] || words == ["else"] { return (nodes, words.first) }
            guard let keyword = words.first, ["if", "with", "range"].contains(keyword) else {
                nodes.append(.print(try parsePipeline(&words)))
                continue
            }
            let assignment = words.firstIndex(of: ":=")
            let variables = words[..<(assignment ?? 0)].filter { $0.hasPrefix("$") }
            words = words[((assignment ?? 0) + 1)...]
            let (pipeline, body) = (try parsePipeline(&words), try parseNodes(&rest))
            let otherwise = body.end == "else" ? try parseNodes(&rest) : (nodes: [], end: body.end)
            guard otherwise.end == "end" else { throw failure("{{\(keyword)}} has no {{end}}") }
            nodes.append(
                .block(keyword: keyword, variables: variables, pipeline, body: body.nodes, otherwise: otherwise.nodes))
        }
        guard !rest.contains("{{") else { throw failure("{{ is not closed") }
        return (nodes + [.text(String(rest))], nil)
    }

    /// A nested pipeline ends before its closing parenthesis.
    private func parsePipeline(
        _ words: inout ArraySlice<String>, isNested: Bool = false
    ) throws(CommandError) -> Pipeline {
        var commands: Pipeline = [[]]
        while let word = words.first, !word.hasPrefix(")") {
            words.removeFirst()
            if word == "|" {
                commands.append([])
            } else if word == "(" {
                let inner = try parsePipeline(&words, isNested: true)
                let fields = words.removeFirst().dropFirst().split(separator: ".").map(String.init)
                commands[commands.count - 1].append(.group(inner, fields: fields))
            } else {
                commands[commands.count - 1].append(try parseTerm(word))
            }
        }
        guard words.isEmpty != isNested else { throw failure("the parentheses do not match") }
        guard !commands.contains(where: \.isEmpty) else { throw failure("an action has no value") }
        return commands
    }

    private func parseTerm(_ word: String) throws(CommandError) -> Term {
        if word.hasPrefix(".") || word.hasPrefix("$") {
            let variable = word.prefix { $0 != "." }
            return .path(
                variable: String(variable),
                fields: word.dropFirst(variable.count).split(separator: ".").map(String.init))
        }
        if word.hasPrefix("`") { return .constant(.string(word.filter { $0 != "`" })) }
        if Self.functions.contains(word) { return .function(word) }
        guard let constant = JSONValue(parsing: Array(word.utf8)) else {
            throw failure("\(word) is not supported; the functions are \(Self.functions.joined(separator: ", "))")
        }
        return .constant(constant)
    }

    // MARK: Rendering

    private struct Scope {
        /// The variables, and under the empty name the current value.
        var values: [String: JSONValue]
        let omitted: [String: JSONValue]
    }

    private func render(_ nodes: [Node], _ scope: Scope) throws(CommandError) -> String {
        var output = ""
        for node in nodes {
            switch node {
            case .text(let text): output += text
            case .print(let pipeline): output += try evaluate(pipeline, scope).printed
            case .block(let keyword, let variables, let pipeline, let body, let otherwise):
                let value = try evaluate(pipeline, scope)
                let items = keyword == "range" ? value.items : value.isTrue ? [(.null, value)] : []
                if items.isEmpty { output += try render(otherwise, scope) }
                for (key, item) in items {
                    var inner = scope
                    if keyword != "if" { inner.values[""] = item }
                    for (name, value) in zip(variables.reversed(), [item, key]) { inner.values[name] = value }
                    output += try render(body, inner)
                }
            }
        }
        return output
    }

    /// The result of each command is the last argument of the next.
    private func evaluate(_ pipeline: Pipeline, _ scope: Scope) throws(CommandError) -> JSONValue {
        var previous: [JSONValue] = []
        for terms in pipeline {
            var name: String?
            var arguments: [JSONValue] = []
            for (position, term) in terms.enumerated() {
                switch term {
                case .function(let function) where position == 0: name = function
                case .function(let function): throw failure("the call of \(function) needs parentheses")
                case .constant(let value): arguments.append(value)
                case .group(let inner, let fields):
                    arguments.append(try value(of: fields, in: evaluate(inner, scope), scope))
                case .path(let variable, let fields):
                    guard let start = scope.values[variable] else { throw failure("\(variable) is not defined") }
                    arguments.append(try value(of: fields, in: start, scope))
                }
            }
            guard let result = Self.call(name, arguments + previous) else {
                throw failure("the arguments of \(name ?? "a value") are not supported")
            }
            previous = [result]
        }
        return previous[0]
    }

    private func value(of fields: [String], in start: JSONValue, _ scope: Scope) throws(CommandError) -> JSONValue {
        var value = start
        for field in fields {
            let member = value.members.first { $0.name.lowercased() == field.lowercased() }
            guard value.elements == nil else { throw failure("a list has no field \(field); use {{range .}}") }
            guard let next = member?.value ?? scope.omitted[field.lowercased()] else {
                throw failure("there is no field \(field)")
            }
            value = next
        }
        return value
    }

    /// Returns nil for arguments that do not fit.
    private static func call(_ name: String?, _ arguments: [JSONValue]) -> JSONValue? {
        if name == "println" { return .string(arguments.map(\.printed).joined(separator: " ") + "\n") }
        guard let first = arguments.first else { return nil }
        let rest = arguments.dropFirst()
        switch (name, rest.count) {
        case (nil, 0): return first
        case ("json", 0): return .string(first.text)
        case ("len", 0): return .integer(Int64(first.string?.utf8.count ?? first.items.count))
        case ("not", 0): return .boolean(!first.isTrue)
        case ("eq", 1...): return .boolean(rest.contains(first))
        case ("ne", 1): return .boolean(!rest.contains(first))
        case ("index", 1...):
            return rest.reduce(first) { (value: JSONValue?, key) in
                value?.items.first { $0.key == key }?.value ?? (key.string == nil ? nil : .string(""))
            }
        case ("printf", _):
            let parts = first.string?.split(separator: /%[sdvt]/, omittingEmptySubsequences: false) ?? []
            guard parts.count == rest.count + 1, !parts.contains(where: { $0.contains("%") }) else { return nil }
            return .string(zip(parts, rest.map(\.printed) + [""]).map { String($0) + $1 }.joined())
        default: return nil
        }
    }
}

extension JSONValue {
    /// The elements of a list with their indexes, or the members of a map with their names.
    fileprivate var items: [(key: JSONValue, value: JSONValue)] {
        elements?.enumerated().map { (.integer(Int64($0)), $1) } ?? members.map { (.string($0.name), $0.value) }
    }

    fileprivate var isTrue: Bool {
        ![.null, .boolean(false), .integer(0), .string(""), .array([]), .object([])].contains(self)
    }

    /// The text of Go's `%v`; an object is printed as a map.
    fileprivate var printed: String {
        switch self {
        case .string(let text): text
        case .null: "<nil>"
        case .array(let elements): "[" + elements.map(\.printed).joined(separator: " ") + "]"
        case .object(let members):
            "map[" + members.map { $0.name + ":" + $0.value.printed }.joined(separator: " ") + "]"
        default: text
        }
    }
}

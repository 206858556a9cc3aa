internal import CYAML

/// A YAML or JSON document, parsed by libyaml.
///
/// Scalars stay text, tags are ignored, and aliases are expanded.
enum YAMLValue: Hashable, Sendable {
    case null
    case text(String)
    case list([YAMLValue])
    case map([String: YAMLValue])

    /// Parses the first document of the text.
    init(parsing text: String) throws(CDISpecError) {
        // libyaml keeps pointers to the parser and to its input.
        let parser = UnsafeMutablePointer<yaml_parser_t>.allocate(capacity: 1)
        let input = UnsafeMutableBufferPointer<UInt8>.allocate(capacity: text.utf8.count + 1)
        defer {
            parser.deallocate()
            input.deallocate()
        }
        guard yaml_parser_initialize(parser) == 1 else { throw CDISpecError("line 1: out of memory") }
        defer { yaml_parser_delete(parser) }
        yaml_parser_set_input_string(parser, input.baseAddress, input.initialize(fromContentsOf: text.utf8))
        var reader = YAMLReader(parser: parser)
        self = try reader.next(depth: 0) ?? .null
        // Reads the end of the document, which reports trailing text.
        _ = try reader.next(depth: 0)
    }

    subscript(key: String) -> YAMLValue? {
        guard case .map(let members) = self else { return nil }
        return members[key]
    }
}

/// Builds values from libyaml's events.
///
/// libyaml's own document loader limits neither nesting nor aliases.
private struct YAMLReader {
    /// Limits recursion, also through aliases.
    private static let depthMax = 32
    /// Limits the size of a document with all aliases expanded, counting one per value and per byte of a scalar.
    private static let sizeMax = 16 << 20

    private let parser: UnsafeMutablePointer<yaml_parser_t>
    private var anchors: [String: (value: YAMLValue, size: Int, height: Int)] = [:]
    private var size = 0
    /// The greatest depth within the current value.
    private var deepest = 0
    private var line = 1

    init(parser: UnsafeMutablePointer<yaml_parser_t>) { self.parser = parser }

    /// Returns the next value, or nil at the end of the enclosing collection or document.
    mutating func next(depth: Int) throws(CDISpecError) -> YAMLValue? {
        var event = yaml_event_t()
        guard yaml_parser_parse(parser, &event) == 1 else {
            line = parser.pointee.problem_mark.line + 1
            throw error(parser.pointee.problem.map { String(cString: $0) } ?? "out of memory")
        }
        defer { yaml_event_delete(&event) }
        line = event.start_mark.line + 1
        let (sizeBefore, deepestBefore) = (size, deepest)
        deepest = 0
        defer { deepest = max(deepest, deepestBefore) }
        try count(size: 1, depth: depth)
        let value: YAMLValue
        var anchor: UnsafeMutablePointer<yaml_char_t>?
        switch event.type {
        case YAML_STREAM_START_EVENT, YAML_DOCUMENT_START_EVENT: return try next(depth: depth)
        case YAML_ALIAS_EVENT:
            let name = String(cString: event.data.alias.anchor)
            guard let known = anchors[name] else { throw error("unknown anchor \(name)") }
            try count(size: known.size, depth: depth + known.height)
            value = known.value
        case YAML_SCALAR_EVENT:
            let scalar = event.data.scalar
            try count(size: scalar.length, depth: depth)
            let text = String(decoding: UnsafeBufferPointer(start: scalar.value, count: scalar.length), as: UTF8.self)
            let isNull = scalar.plain_implicit == 1 && ["", "~", "null", "Null", "NULL"].contains(text)
            value = isNull ? .null : .text(text)
            anchor = scalar.anchor
        case YAML_SEQUENCE_START_EVENT:
            var items: [YAMLValue] = []
            while let item = try next(depth: depth + 1) { items.append(item) }
            value = .list(items)
            anchor = event.data.sequence_start.anchor
        case YAML_MAPPING_START_EVENT:
            value = .map(try members(depth: depth + 1))
            anchor = event.data.mapping_start.anchor
        default: return nil
        }
        if let anchor { anchors[String(cString: anchor)] = (value, size - sizeBefore, deepest - depth) }
        return value
    }

    private mutating func members(depth: Int) throws(CDISpecError) -> [String: YAMLValue] {
        var members: [String: YAMLValue] = [:]
        while let key = try next(depth: depth) {
            guard case .text(let name) = key else { throw error("a key must be a string") }
            guard members[name] == nil else { throw error("duplicate key \(name)") }
            members[name] = try next(depth: depth)
        }
        // A merge key supplies defaults from one mapping or from a list of them.
        guard let merged = members.removeValue(forKey: "<<") else { return members }
        let sources = if case .list(let items) = merged { items } else { [merged] }
        for source in sources {
            guard case .map(let defaults) = source else { throw error("the value of << must be a mapping") }
            members.merge(defaults) { own, _ in own }
        }
        return members
    }

    private mutating func count(size added: Int, depth: Int) throws(CDISpecError) {
        size += added
        deepest = max(deepest, depth)
        guard depth <= Self.depthMax else { throw error("nested more than \(Self.depthMax) levels deep") }
        guard size <= Self.sizeMax else { throw error("the document is too large with its aliases expanded") }
    }

    private func error(_ reason: String) -> CDISpecError { CDISpecError("line \(line): \(reason)") }
}

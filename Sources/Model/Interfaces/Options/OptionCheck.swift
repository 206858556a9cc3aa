package import Authorization
package import ClusterModel
internal import FoundationEssentials
package import SwiftProtobuf

/// Applies `OptionRules` to messages and attributes, and collects the options that not every build may use.
package struct OptionCheck: Sendable {
    /// The most options without a rule that are kept, because a client can send any number.
    private static let unknownMax = 16
    /// The most bytes of a client's name for an attribute that a message repeats.
    private static let nameBytesMax = 100

    /// Descriptions of the options without a rule, each with whether its reader warns about it.
    private var unknown: [String: Bool] = [:]
    /// The first option that needs each entitlement.
    private var entitlements: [Entitlement: String] = [:]
    /// The first list that has too many entries.
    private var longList: String?

    package init() {}

    /// Checks a message and those in it.
    package init(_ message: some Message) { add(message) }

    /// Checks a message and those in it; the operations of a definition are bytes, and must be added one by one.
    package mutating func add<Checked: Message>(_ message: Checked) {
        var visitor = FieldVisitor(
            check: self, message: Checked.protoMessageName, rules: OptionRules.fields[Checked.protoMessageName] ?? [:])
        // The visitor throws nothing.
        try? message.traverse(visitor: &visitor)
        self = visitor.check
    }

    package mutating func add(_ attributes: [String: String], of kind: OptionRule.AttributeKind) {
        for (name, value) in attributes {
            let option = { "the \(kind.rawValue) option \(Self.shown(name))" }
            if let rule = OptionRules.rule(of: name, kind) {
                apply(rule, to: option(), value: value)
            } else if attributes.needRules(for: kind) {
                addUnknown(option(), isReported: kind == .exporter || kind == .cache)
            }
        }
    }

    /// Returns why a build in `scope` may not use the options; nil if it may.
    package func denial(in scope: CacheScope, _ limits: ScopeLimits) -> String? {
        for (entitlement, option) in entitlements.sorted(by: { $0.key < $1.key }) {
            if let denial = limits.denial(of: [entitlement]) { return "\(denial) (needed for \(option))" }
        }
        guard !scope.isRoot else { return nil }
        return longList.map {
            "permission denied: scope \(scope) may use at most \(OptionRules.entriesMax) entries in \($0); use fewer"
        }
    }

    /// Returns the warnings for a build that is not denied; in a scope, the readers do not get options without a rule.
    package func warnings(in scope: CacheScope) -> [String] {
        unknown.filter { !$0.value || !scope.isRoot }.keys.sorted()
            .map { "this node does not know \($0), and ignores it" }
    }

    private static func shown(_ name: String) -> String {
        String(decoding: name.utf8.prefix(nameBytesMax), as: UTF8.self).debugDescription
    }

    fileprivate mutating func addUnknown(_ option: String, isReported: Bool = false) {
        if unknown.count < Self.unknownMax { unknown[option] = isReported }
    }

    fileprivate mutating func apply(
        _ rule: OptionRule, to option: @autoclosure () -> String, value: @autoclosure () -> String, count: Int = 1
    ) {
        switch rule {
        case .harmless, .bounded, .attributes: break
        case .list: if count > OptionRules.entriesMax, longList == nil { longList = option() }
        case .entitlement(let needed, let isExempt):
            if entitlements[needed] == nil, !isExempt(value()) { entitlements[needed] = option() }
        }
    }
}

/// Visits the fields of one message that do not have their default values.
private struct FieldVisitor: Visitor {
    var check: OptionCheck
    let message: String
    let rules: [Int: (name: String, rule: OptionRule)]

    private mutating func visit(_ number: Int, _ value: @autoclosure () -> String = "", count: Int = 1) {
        guard let (name, rule) = rules[number] else { return check.addUnknown("the field \(number) of \(message)") }
        check.apply(rule, to: "the field \(name) of \(message)", value: value(), count: count)
    }

    mutating func visitSingularDoubleField(value: Double, fieldNumber: Int) { visit(fieldNumber, "\(value)") }
    mutating func visitSingularInt64Field(value: Int64, fieldNumber: Int) { visit(fieldNumber, "\(value)") }
    mutating func visitSingularUInt64Field(value: UInt64, fieldNumber: Int) { visit(fieldNumber, "\(value)") }
    mutating func visitSingularBoolField(value: Bool, fieldNumber: Int) { visit(fieldNumber, "\(value)") }
    mutating func visitSingularStringField(value: String, fieldNumber: Int) { visit(fieldNumber, value) }
    mutating func visitSingularBytesField(value: Data, fieldNumber: Int) { visit(fieldNumber) }

    mutating func visitSingularEnumField<Value: Enum>(value: Value, fieldNumber: Int) {
        visit(fieldNumber, "\(value.rawValue)")
    }

    mutating func visitSingularMessageField<Value: Message>(value: Value, fieldNumber: Int) {
        visit(fieldNumber)
        check.add(value)
    }

    mutating func visitRepeatedInt64Field(value: [Int64], fieldNumber: Int) { visit(fieldNumber, count: value.count) }

    mutating func visitRepeatedMessageField<Value: Message>(value: [Value], fieldNumber: Int) {
        visit(fieldNumber, count: value.count)
        for entry in value { check.add(entry) }
    }

    mutating func visitMapField<Key, Value: MapValueType>(
        fieldType: _ProtobufMap<Key, Value>.Type, value: _ProtobufMap<Key, Value>.BaseType, fieldNumber: Int
    ) {
        visit(fieldNumber, count: value.count)
        guard case .attributes(let kind) = rules[fieldNumber]?.rule, let attributes = value as? [String: String]
        else { return }
        check.add(attributes, of: kind)
    }

    mutating func visitMapField<Key, Value>(
        fieldType: _ProtobufEnumMap<Key, Value>.Type, value: _ProtobufEnumMap<Key, Value>.BaseType, fieldNumber: Int
    ) where Value.RawValue == Int {
        visit(fieldNumber, count: value.count)
    }

    mutating func visitMapField<Key, Value>(
        fieldType: _ProtobufMessageMap<Key, Value>.Type, value: _ProtobufMessageMap<Key, Value>.BaseType,
        fieldNumber: Int
    ) {
        visit(fieldNumber, count: value.count)
        for entry in value.values { check.add(entry) }
    }

    /// Names the first unknown field, whose tag is a varint: its number, and three bits for its wire type.
    mutating func visitUnknown(bytes: Data) {
        let length = bytes.prefix(4).prefix { $0 >= 0x80 }.count + 1
        let tag = bytes.prefix(length).reversed().reduce(0) { $0 << 7 | Int($1 & 0x7F) }
        check.addUnknown("the field \(tag >> 3) of \(message)")
    }
}

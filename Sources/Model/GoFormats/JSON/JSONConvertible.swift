/// A value that can be a member of a `JSONValue` object.
///
/// `Dictionary` does not conform, because a nested dictionary literal would silently lose its order.
package protocol JSONConvertible {
    var json: JSONValue { get }
}

extension JSONValue: JSONConvertible {
    package var json: JSONValue { self }
}

extension String: JSONConvertible {
    package var json: JSONValue { .string(self) }
}

extension Bool: JSONConvertible {
    package var json: JSONValue { .boolean(self) }
}

extension Double: JSONConvertible {
    package var json: JSONValue { .number(self) }
}

extension Array: JSONConvertible where Element: JSONConvertible {
    package var json: JSONValue { .array(map { $0.json }) }
}

extension JSONConvertible where Self: BinaryInteger {
    package var json: JSONValue { Int64(exactly: self).map { .integer($0) } ?? .raw(Array(String(self).utf8)) }
}

extension Int: JSONConvertible {}
extension Int32: JSONConvertible {}
extension Int64: JSONConvertible {}
extension UInt16: JSONConvertible {}
extension UInt32: JSONConvertible {}
extension UInt64: JSONConvertible {}

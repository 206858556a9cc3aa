/// Encodes the few OTLP messages that spans need; generated code would take longer to compile than all of tracing.
struct ProtobufWriter {
    private(set) var bytes: [UInt8] = []

    mutating func add(_ field: UInt64, number: UInt64) {
        varint(field << 3)
        varint(number)
    }

    mutating func add(_ field: UInt64, fixed: UInt64) {
        varint(field << 3 | 1)
        withUnsafeBytes(of: fixed.littleEndian) { bytes += $0 }
    }

    mutating func add(_ field: UInt64, _ value: [UInt8]) {
        varint(field << 3 | 2)
        varint(UInt64(value.count))
        bytes += value
    }

    mutating func add(_ field: UInt64, _ text: String) { add(field, Array(text.utf8)) }

    mutating func add(_ field: UInt64, message write: (inout ProtobufWriter) -> Void) {
        var inner = ProtobufWriter()
        write(&inner)
        add(field, inner.bytes)
    }

    /// Adds a repeated `opentelemetry.proto.common.v1.KeyValue` with string values.
    mutating func add(_ field: UInt64, attributes: [String: String]) {
        for (key, value) in attributes.sorted(by: { $0.key < $1.key }) {
            add(field) { pair in
                pair.add(1, key)
                pair.add(2) { $0.add(1, value) }
            }
        }
    }

    private mutating func varint(_ value: UInt64) {
        var rest = value
        while rest >= 0x80 {
            bytes.append(UInt8(rest & 0x7f) | 0x80)
            rest >>= 7
        }
        bytes.append(UInt8(rest))
    }
}

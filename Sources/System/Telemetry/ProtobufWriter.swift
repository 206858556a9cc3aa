internal import Varints

/// Encodes the few OTLP messages that spans need; generated code would take longer to compile than all of tracing.
struct ProtobufWriter {
    private(set) var bytes: [UInt8] = []

    mutating func add(_ field: UInt64, number: UInt64) {
        bytes.append(varint: field << 3)
        bytes.append(varint: number)
    }

    mutating func add(_ field: UInt64, fixed: UInt64) {
        bytes.append(varint: field << 3 | 1)
        withUnsafeBytes(of: fixed.littleEndian) { bytes += $0 }
    }

    mutating func add(_ field: UInt64, _ value: [UInt8]) {
        bytes.append(varint: field << 3 | 2)
        bytes.append(varint: UInt64(value.count))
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
}

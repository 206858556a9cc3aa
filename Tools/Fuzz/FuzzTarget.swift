/// A decoder to fuzz, with valid inputs and the property that must hold for any input.
struct FuzzTarget {
    let name: String
    /// Valid encodings, from which mutations start.
    let corpus: [[UInt8]]
    /// Decodes `bytes`; traps or returns `.failed` if the property is violated.
    let check: (_ bytes: [UInt8]) -> Outcome

    enum Outcome {
        case refused
        case decoded
        /// The description of the violated property.
        case failed(String)
    }

    /// Creates a round-trip target: whatever decodes must encode to bytes that decode to the same value.
    static func codec<Value: Equatable>(
        _ name: String, corpus: [[UInt8]], decode: @escaping ([UInt8]) throws -> Value,
        encode: @escaping (Value) -> [UInt8]
    ) -> FuzzTarget {
        FuzzTarget(name: name, corpus: corpus) { bytes in
            guard let value = try? decode(bytes) else { return .refused }
            guard let again = try? decode(encode(value)) else { return .failed("its own encoding is refused") }
            return again == value ? .decoded : .failed("decoded, encoded and decoded again it is another value")
        }
    }

    /// Creates a target from a function that decodes and re-encodes; applying it a second time must change nothing.
    static func reencoder(
        _ name: String, corpus: [[UInt8]], _ reencode: @escaping ([UInt8]) throws -> [UInt8]
    ) -> FuzzTarget {
        codec(name, corpus: corpus, decode: reencode, encode: { $0 })
    }

    /// Creates a target that only must not crash.
    static func crashOnly(_ name: String, corpus: [[UInt8]], _ take: @escaping ([UInt8]) throws -> Void) -> FuzzTarget {
        FuzzTarget(name: name, corpus: corpus) { bytes in
            (try? take(bytes)) == nil ? .refused : .decoded
        }
    }
}

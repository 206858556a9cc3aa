internal import Dispatch
internal import SwiftProtobuf
internal import Synchronization

/// A decoder to fuzz, with valid inputs and the property that must hold for any input.
struct FuzzTarget {
    let name: String
    /// Valid encodings, from which mutations start.
    let corpus: [[UInt8]]
    /// Whether inputs are text, whose fields are mutated too.
    var isText = false
    /// The number of inputs per round; fewer for a slow target.
    var batch = 2_000
    /// Decodes `bytes`; traps or returns `.failed` if the property is violated.
    let check: (_ bytes: [UInt8]) -> Outcome

    enum Outcome {
        case refused
        case decoded
        /// The description of the violated property.
        case failed(String)
        /// The input has parsed, and the code behind the parser has thrown this error.
        case rejected(any Error)
    }

    /// A violated property, as an error.
    struct Violation: Error {
        let text: String

        init(_ text: String) { self.text = text }
    }

    /// An input that takes longer hangs; on a busy machine, a process with a low priority can wait for minutes.
    private static let timeoutSeconds = 900

    /// Creates a target with text inputs that must not crash, hang or throw a `Violation`.
    static func text(
        _ name: String, corpus: [String], batch: Int, _ take: @escaping @Sendable ([UInt8]) async throws -> Void
    ) -> FuzzTarget {
        FuzzTarget(name: name, corpus: corpus.map { Array($0.utf8) }, isText: true, batch: batch) { bytes in
            outcome { try await take(bytes) }
        }
    }

    /// Runs `body` and blocks until it ends, because libFuzzer calls targets synchronously.
    static func outcome(of body: @escaping @Sendable () async throws -> Void) -> Outcome {
        let outcome = Mutex(Outcome.decoded)
        let ended = DispatchSemaphore(value: 0)
        Task.detached { @Sendable in
            do {
                try await body()
            } catch let violation as Violation {
                outcome.withLock { $0 = .failed(violation.text) }
            } catch {
                outcome.withLock { $0 = error is TextFormatDecodingError ? .refused : .rejected(error) }
            }
            ended.signal()
        }
        guard ended.wait(timeout: .now() + .seconds(timeoutSeconds)) == .success else { return .failed("it hangs") }
        return outcome.withLock { $0 }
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

package import GRPCCore

/// Passes the messages of a call as bytes, for code that only carries them.
package struct RawMessages: MessageSerializer, MessageDeserializer {
    /// It has no state.
    package init() {}

    package func serialize<Bytes: GRPCContiguousBytes>(_ message: [UInt8]) -> Bytes { Bytes(message) }

    package func deserialize<Bytes: GRPCContiguousBytes>(_ bytes: Bytes) -> [UInt8] {
        bytes.withUnsafeBytes { Array($0) }
    }
}

extension GRPCClient where Transport == HTTP2ClientTransport {
    /// Sends one message and waits for the end of the call; the answer's content is dropped.
    package func send(_ message: [UInt8], to method: MethodDescriptor, metadata: Metadata = [:]) async throws {
        try await unary(
            request: ClientRequest(message: message, metadata: metadata), descriptor: method, serializer: RawMessages(),
            deserializer: RawMessages(), options: .defaults
        ) { _ = try $0.message }
    }
}

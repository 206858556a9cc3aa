package import GRPCCore

/// Passes messages through as bytes, for code that only relays them.
package struct RawMessages: MessageSerializer, MessageDeserializer {
    package init() {}

    package func serialize<Bytes: GRPCContiguousBytes>(_ message: [UInt8]) -> Bytes { Bytes(message) }

    package func deserialize<Bytes: GRPCContiguousBytes>(_ bytes: Bytes) -> [UInt8] {
        bytes.withUnsafeBytes { Array($0) }
    }
}

extension GRPCClient where Transport == HTTP2ClientTransport {
    /// Sends one message and waits for the call to end, discarding the response.
    package func send(_ message: [UInt8], to method: MethodDescriptor, metadata: Metadata = [:]) async throws {
        try await unary(
            request: ClientRequest(message: message, metadata: metadata), descriptor: method, serializer: RawMessages(),
            deserializer: RawMessages(), options: .defaults
        ) { _ = try $0.message }
    }
}

internal import Protos
internal import GRPCCore

extension NodeConnection {
    /// Gives `take` the stream of the live page in pieces of whole lines, until it returns false.
    ///
    /// - Throws: `CallFailure`, also when the node ends the stream.
    package func watch(_ take: @escaping @Sendable ([UInt8]) async -> Bool) async throws {
        do {
            try await Peerbuild_V1_Builds.Client(wrapping: client).watch(.init(), options: Self.options) { response in
                for try await news in response.messages where await !take([UInt8](news.lines)) { return }
                throw RPCError(code: .unavailable, message: "the node has stopped")
            }
        } catch let error as RPCError {
            try Task.checkCancellation()
            let reason = error.code == .unimplemented ? "the node is too old for it; try `status`" : error.message
            throw CallFailure("top failed at \(address): \(reason)")
        }
    }
}

package import Protos
internal import GRPCCore

extension NodeConnection {
    /// Drains a node, or without a name the addressed one, and returns its last word; `tell` gets each earlier one.
    ///
    /// Without `milliseconds` the node's own limit counts. Returns nil when the addressed node is too old for the call.
    ///
    /// - Throws: `CallFailure`.
    package func drainFully(
        node: String?, milliseconds: UInt32?, tell: @escaping @Sendable (String) -> Void
    ) async throws -> Peerbuild_V1_DrainProgress? {
        var request = Peerbuild_V1_DrainFullyRequest()
        request.node = node ?? ""
        if let milliseconds { request.timeoutMilliseconds = milliseconds }
        do {
            return try await cluster.drainFully(request, options: Self.options) { [address] response in
                for try await news in response.messages {
                    guard !news.over else { return news }
                    tell(news.text)
                }
                throw CallFailure("drain failed at \(address): the node ended the call without a result")
            }
        } catch let error as RPCError {
            guard error.code != .unimplemented else { return nil }
            throw CallFailure("drain failed at \(address): \(error.message)")
        }
    }
}

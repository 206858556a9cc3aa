internal import Protos
internal import GRPCCore
internal import Interfaces
internal import SwiftProtobuf

/// `peerbuild drain`, and the first part of `peerbuild leave`.
extension ClusterService {
    func drainFully(
        request: Peerbuild_V1_DrainFullyRequest, response: RPCWriter<Peerbuild_V1_DrainProgress>,
        context: ServerContext
    ) async throws {
        let limit = request.hasTimeoutMilliseconds ? Duration.milliseconds(request.timeoutMilliseconds) : nil
        do {
            try await cluster.drain(node: request.node.isEmpty ? nil : request.node, within: limit) { news in
                try await response.write(
                    .with {
                        $0.text = news.text
                        $0.over = news.state != .underWay
                        $0.complete = news.state == .complete
                    })
            }
        } catch let error as RPCError {
            throw error
        } catch let error as CancellationError {
            throw error
        } catch {
            throw RPCError(code: .failedPrecondition, message: "\(error)")
        }
    }
}

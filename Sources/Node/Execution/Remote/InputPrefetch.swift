package import Cluster
package import ClusterModel
internal import Interfaces
internal import LLB
package import Solver
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Fetches the inputs of a step that may run on the node.
    package static let inputs = Self("inputs")
}

/// The client of the `inputs` service.
extension Executor {
    /// A step that has waited this long for a prefetch may move without one.
    private static let prefetchTimeout = Duration.seconds(600)

    /// Makes a node fetch the input of a later step in the background.
    package func prefetch(_ input: SnapshotSelection, in scope: CacheScope, at node: PeerID) async throws {
        guard node != dialer.selfID else { return runner.prefetch([input], in: scope) }
        let request = Peerbuild_Peer_V1_InputsRequest.with {
            $0.inputs = [PeerMessage.prefetch(input)]
            $0.scope = scope.path
            $0.background = true
        }
        let _: Google_Protobuf_Empty = try await dialer.call(.inputs, at: node, request)
    }

    /// Returns once `node` has the inputs of a step that is queued here; throws if it cannot fetch them.
    func prefetchInputs(of step: StepRequest, at node: PeerID) async throws {
        let reads = InputDependency.reads(of: step.operation, inputs: step.inputs.count)
        let request = Peerbuild_Peer_V1_InputsRequest.with { request in
            for (input, selections) in zip(step.inputs, reads) where selections?.isEmpty != true {
                request.inputs.append(PeerMessage.prefetch(SnapshotSelection(tree: input, selections: selections)))
            }
            request.scope = step.build.scope.path
            if let estimate = step.estimate { request.estimate = PeerMessage.estimate(estimate) }
        }
        try await dialer.withStream(.inputs, to: node, timeout: Self.prefetchTimeout) { stream in
            try await stream.send(request)
            _ = try await stream.receive(Google_Protobuf_Empty.self)
            await stream.finish()
        }
    }
}

extension ExecutionService {
    /// Serves the peer service `inputs`.
    ///
    /// A step that is waited for counts as load meanwhile, so that other queues do not choose the same free slot.
    package func serveInputs(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_InputsRequest.self)
        guard request.inputs.count <= Self.inputsMax else {
            throw PeerCallError.malformed("\(request.inputs.count) inputs")
        }
        let inputs: [SnapshotSelection] = try request.inputs.map(PeerMessage.prefetch)
        let scope = try PeerMessage.scope(request.scope)
        guard !request.background else {
            executor.runner.prefetch(inputs, in: scope)
            try await stream.send(Google_Protobuf_Empty())
            return await stream.finish()
        }
        let estimate = request.hasEstimate ? PeerMessage.estimate(request.estimate) : nil
        let account = executor.runner.diskAccount(of: scope)
        try await firstToEnd(
            {
                try await executor.waiting.arriving(estimate: estimate) {
                    try await DiskWrite.charging(account) { try await executor.runner.prefetchNow(inputs) }
                }
                try await stream.send(Google_Protobuf_Empty())
                await stream.finish()
            },
            or: {
                // An end or reset of the stream cancels the transfer.
                _ = try await stream.receive()
            })
    }
}

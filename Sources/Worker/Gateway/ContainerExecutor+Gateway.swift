package import ClusterModel
package import Interfaces
internal import LLB
internal import Tasks

/// Gateway containers, in which a client starts processes through BuildKit's gateway API.
extension ContainerExecutor {
    /// Creates a gateway container; each mount uses the snapshot at the same index in `trees`.
    ///
    /// The caller must run the container's `serveAgents` concurrently and release it. `released` is called after the
    /// release.
    package func openContainer(
        _ wanted: ContainerRequest, trees: [LayerChain?], context: OperationContext,
        released: @escaping @Sendable (GatewayContainer) -> Void = { _ in }
    ) async throws -> GatewayContainer {
        var op = Pb_ExecOp()
        op.meta.hostname = wanted.hostname
        op.meta.extraHosts = wanted.extraHosts
        op.meta.cwd = "/"
        op.network = wanted.network
        var inputs: [LayerChain] = []
        for (mount, tree) in zip(wanted.mounts, trees) {
            var mount = mount.mount
            mount.input = tree == nil ? -1 : Int64(inputs.count)
            // Writes are discarded with the container.
            mount.output = -1
            if let tree { inputs.append(tree) }
            op.mounts.append(mount)
        }
        let request = try await resolveRequest(op, resources: nil, inputs: inputs, context: context)
        do {
            return try await BlockingThread.run { [self] in
                try OperationError.ofOperation {
                    try GatewayContainer(request, platform: wanted.platform, steps: self, onRelease: released)
                }
            }
        } catch {
            releaseCaches(of: request)
            throw error
        }
    }
}

internal import GRPCCore
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// Signals that a draining node has ended a build, which continues on another node.
package struct BuildMigrated: Error, Sendable, CustomStringConvertible {
    let from: APIAddress
    let to: APIAddress

    package var description: String { "the node at \(from) is draining; the build fails over to \(to)" }
}

/// Migrates a build away from a draining coordinator, after checking that another node accepts builds from this client.
struct BuildMigration: Sendable {
    /// The interval at which the client asks whether the coordinator wants to hand over the build.
    private static let pollInterval = Duration.seconds(1)
    /// The timeout of calls to the coordinator and to candidate nodes.
    private static let responseTimeout = Duration.seconds(5)

    let reference: String
    let coordinator: NodeConnection
    /// The addresses that the user specified.
    let addresses: [APIAddress]
    let tls: NodeConnection.TLS?

    private var options: CallOptions { NodeConnection.options(timeout: Self.responseTimeout) }

    /// Runs the build on its coordinator.
    ///
    /// - Throws: `BuildMigrated`, or the error of `build`.
    func during(_ build: @Sendable () async throws -> ClientBuild.Outcome) async throws -> ClientBuild.Outcome {
        let next = Destination()
        return try await withThrowingTaskGroup(of: Void.self) { group in
            defer { group.cancelAll() }
            group.addTask { try await migrateWhenRequested(next) }
            do { return try await build() } catch {
                guard let to = next.address.withLock({ $0 }), !Task.isCancelled,
                    (error as? SolveError)?.isCancelledByCommand != true,
                    !StandardOutput.hasBegun.load(ordering: .relaxed)
                else { throw error }
                throw BuildMigrated(from: coordinator.address, to: to)
            }
        }
    }

    private final class Destination: Sendable { let address = Mutex<APIAddress?>(nil) }

    private func migrateWhenRequested(_ next: Destination) async throws {
        let request = Peerbuild_V1_HandOverRequest.with { $0.ref = reference }
        while true {
            try await Task.sleep(for: Self.pollInterval)
            let answer: Peerbuild_V1_HandOverResponse
            do {
                answer = try await coordinator.builds.handOver(request, options: options)
            } catch let error as RPCError {
                // buildkitd does not have this call.
                if error.code == .unimplemented { return }
                continue
            }
            guard answer.wanted, let address = await nextNode(among: answer.nodes) else { continue }
            // Output that is already on standard output cannot be written again.
            guard !StandardOutput.hasBegun.load(ordering: .relaxed) else { return }
            next.address.withLock { $0 = address }
            do {
                _ = try await coordinator.builds.handOver(
                    .with { ($0.ref, $0.leaves) = (reference, true) }, options: options)
                return
            } catch let error as RPCError where error.code == .failedPrecondition {
                // The node was uncordoned meanwhile.
                next.address.withLock { $0 = nil }
            }
        }
    }

    /// Returns the first node that accepts builds.
    ///
    /// It tries the user's addresses, then the coordinator's own address (it may be a load balancer), then `named`.
    private func nextNode(among named: [Peerbuild_V1_HandOverResponse.Node]) async -> APIAddress? {
        for address in ClientBuild.failoverOrder(after: coordinator.address, in: addresses) + [coordinator.address]
        where await worker(at: address) != nil {
            return address
        }
        for node in named {
            guard let address = try? APIAddress(node.address) else { continue }
            switch (address, coordinator.address) {
            // The same path or port on this machine may belong to another cluster.
            case (.unix, .unix), (.tcp, .tcp): if await worker(at: address) == node.id { return address }
            // A user who chose a Unix socket has not agreed to send secrets over the network.
            default: continue
            }
        }
        return nil
    }

    /// Returns the ID of the node at an address, or nil if no node responds or it rejects new clients.
    private func worker(at address: APIAddress) async -> String? {
        try? await NodeConnection.with(anyOf: [address], tls: tls) { connection in
            try await connection.control.listWorkers(.init(), options: options).record.first?.id
        }
    }
}

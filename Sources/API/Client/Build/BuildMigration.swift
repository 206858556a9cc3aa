internal import Protos
internal import GRPCCore
internal import SwiftProtobuf
internal import Synchronization

/// A node that drains has ended a build, which goes on at another one.
package struct BuildMigrated: Error, Sendable, CustomStringConvertible {
    let from: NodeAddress
    let to: NodeAddress

    package var description: String { "the node at \(from) is draining; the build fails over to \(to)" }
}

/// Takes a build away from a home that drains, once another node has been seen to take builds from this client.
struct BuildMigration: Sendable {
    /// Between two questions whether the home wants that.
    private static let pollInterval = Duration.seconds(1)
    /// For the answer of the home, and of a node that may be the next one.
    private static let responseTimeout = Duration.seconds(5)

    let reference: String
    let coordinator: NodeConnection
    /// The addresses that the user has named.
    let addresses: [NodeAddress]
    let tls: NodeConnection.TLS?

    private var options: CallOptions {
        var options = NodeConnection.options
        options.timeout = Self.responseTimeout
        return options
    }

    /// Runs the build at its home.
    ///
    /// - Throws: `HandedOver`, or the error of `build`.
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

    private final class Destination: Sendable { let address = Mutex<NodeAddress?>(nil) }

    private func migrateWhenRequested(_ next: Destination) async throws {
        let client = Peerbuild_V1_Builds.Client(wrapping: coordinator.client)
        var request = Peerbuild_V1_HandOverRequest()
        request.ref = reference
        while true {
            try await Task.sleep(for: Self.pollInterval)
            let answer: Peerbuild_V1_HandOverResponse
            do { answer = try await client.handOver(request, options: options) } catch let error as RPCError {
                // A buildkitd, or an older node.
                if error.code == .unimplemented { return }
                continue
            }
            guard answer.wanted, let address = await nextNode(among: answer.nodes) else { continue }
            // Bytes that have left cannot be written anew.
            guard !StandardOutput.hasBegun.load(ordering: .relaxed) else { return }
            next.address.withLock { $0 = address }
            request.leaves = true
            _ = try await client.handOver(request, options: options)
            return
        }
    }

    /// The first node that takes builds: of those that the user has named, behind the home's own address, or of `named`.
    private func nextNode(among named: [Peerbuild_V1_HandOverResponse.Node]) async -> NodeAddress? {
        for address in ClientBuild.failoverOrder(after: coordinator.address, in: addresses) + [coordinator.address]
        where await worker(at: address) != nil {
            return address
        }
        for node in named {
            guard let address = try? NodeAddress(parsing: node.address) else { continue }
            switch (address, coordinator.address) {
            // The same path or port on this machine may be another cluster's.
            case (.unix, .unix), (.tcp, .tcp): if await worker(at: address) == node.id { return address }
            // A user who has named a socket has not agreed to secrets on the network.
            default: continue
            }
        }
        return nil
    }

    /// The id of the node at an address; nil if none answers there, or it turns new clients away.
    private func worker(at address: NodeAddress) async -> String? {
        try? await NodeConnection.with(anyOf: [address], tls: tls) { connection in
            try await connection.control.listWorkers(.init(), options: options).record.first?.id
        }
    }
}

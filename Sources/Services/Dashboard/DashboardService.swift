package import Cluster
internal import ClusterModel
package import Interfaces
internal import SwiftProtobuf
internal import Tasks

extension PeerService {
    /// Streams a node's activity to another node's dashboard.
    package static let live = Self("live")
}

/// A node's dashboard service: it publishes the node's state to peers, and streams the whole cluster's state to
/// viewers.
package final class DashboardService: NodeComponent {
    /// The interval at which finished builds expire.
    private static let maintenanceInterval = Duration.seconds(60)
    /// The timeout for a peer's request.
    private static let requestTimeout = Duration.seconds(10)

    private let own: LocalItems
    private let all: ClusterItems
    private let builds: DashboardBuilds

    package init(
        node: any DashboardSource, builds: DashboardBuilds, dialer: any PeerDialer, shares: NodeShares,
        jobs: TaskRegistry
    ) {
        self.builds = builds
        own = LocalItems(node: node, builds: builds, jobs: jobs)
        all = ClusterItems(own: own, dialer: dialer, shares: shares, jobs: jobs)
    }

    /// The event stream for dashboards and `peerbuild top`.
    package var cluster: any DashboardStream { all }

    /// Returns the URL at which a client can open the dashboard, or nil if the node knows none.
    package func url(isClientRemote: Bool) async -> String? {
        await builds.links.address(forBuild: false, isClientRemote: isClientRemote)
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.live) { stream, _ in try await self.serve(stream) }
    }

    /// Periodically expires old builds, until the task is cancelled.
    package func run() async {
        while (try? await Task.sleep(for: Self.maintenanceInterval)) != nil { builds.expire() }
    }

    /// Serves one stream of the `live` peer service.
    ///
    /// - Throws: if the request is invalid, or too many nodes are subscribed.
    private func serve(_ stream: any PeerStream) async throws {
        switch try await stream.receive(Peerbuild_Peer_V1_LiveRequest.self, timeout: Self.requestTimeout).request {
        case .watch:
            try await firstToEnd {
                try await self.own.watch { try await stream.send($0) }
            } or: {
                // The peer sends nothing more. An end or a reset means that it has no viewers left.
                _ = try await stream.receive()
            }
        case .address:
            let address = builds.links.own?.address ?? ""
            try await stream.send(Peerbuild_Peer_V1_LiveResponse.with { $0.address = address })
        default: throw PeerCallError.malformed("an invalid dashboard request")
        }
        await stream.finish()
    }
}

package import CacheRecords
package import Cluster
package import ClusterModel
package import DashboardModel
package import Interfaces
internal import SwiftProtobuf
internal import Tasks

/// A node's dashboard service: it publishes the node's state to peers, and streams the whole cluster's state to
/// viewers.
package final class DashboardService: BuildObserver {
    /// The interval between writes of the savings, which bounds what a crash loses.
    private static let maintenanceInterval = Duration.seconds(60)
    /// The timeout for a peer's request.
    private static let requestTimeout = Duration.seconds(10)

    private let own: LocalItems
    private let all: ClusterItems
    private let savings: SavingsStore
    private let links: DashboardLinks
    private let jobs: TaskRegistry

    /// Stores the savings in a file below `root`.
    ///
    /// The node's state is published only after `show`.
    package init(
        root: String, records: RecordStore, digests: CacheMapShell, dialer: any PeerDialer, shares: NodeShares,
        jobs: TaskRegistry
    ) {
        self.jobs = jobs
        savings = SavingsStore(path: root + "/savings", records: records, digests: digests, dialer: dialer)
        own = LocalItems(savings: savings, jobs: jobs)
        all = ClusterItems(own: own, dialer: dialer, shares: shares, jobs: jobs)
        links = DashboardLinks(dialer: dialer)
    }

    /// The event stream for dashboards and `peerbuild top`.
    package var cluster: any DashboardStream { all }

    /// Sets the node, once, as a weak reference.
    package func show(_ node: any DashboardSource) { own.source.fulfil { [weak node] in node } }

    /// Sets the dashboard's URL, once.
    ///
    /// A shared URL also leads to other nodes.
    package func setURL(_ address: String, isShared: Bool) { links.own.fulfil((address, isShared)) }

    /// Periodically expires old builds and writes the savings, until the task is cancelled.
    package func run() async {
        while (try? await Task.sleep(for: Self.maintenanceInterval)) != nil {
            own.expire()
            savings.write()
        }
        savings.write()
    }

    package func link(to reference: String) async -> String? { await links.link(to: reference) }

    package func ended(_ timeline: BuildTimeline, registryBytesSaved: Int64) {
        own.keep(timeline)
        jobs.start { [savings] in await savings.count(timeline, registryBytes: registryBytesSaved) }
    }

    /// Serves one stream of the `live` peer service.
    ///
    /// - Throws: if the request is invalid, or too many nodes are subscribed.
    package func serve(_ stream: any PeerStream) async throws {
        switch try await stream.receive(Peerbuild_Peer_V1_LiveRequest.self, timeout: Self.requestTimeout).request {
        case .watch:
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                group.addTask { try await self.own.watch { try await stream.send($0) } }
                // The peer sends nothing more. An end or a reset means that it has no viewers left.
                group.addTask { _ = try await stream.receive() }
                try await group.next()
            }
        case .costs(let costs) where costs.keys.count <= SavingsStore.keysMax:
            let milliseconds = try costs.keys.map { savings.milliseconds(of: try PeerMessage.digest($0)) }
            try await stream.send(Peerbuild_Peer_V1_LiveResponse.with { $0.milliseconds = milliseconds })
        case .address:
            let address = (try? links.own.outcome?.get().address) ?? ""
            try await stream.send(Peerbuild_Peer_V1_LiveResponse.with { $0.address = address })
        case .costs, nil: throw PeerCallError.malformed("an invalid dashboard request")
        }
        await stream.finish()
    }
}

package import ClusterModel
package import DashboardModel
package import Cluster
package import Interfaces
internal import SwiftProtobuf
internal import Tasks

/// A node's share of the live page: it tells peers of itself, and shows its watchers the whole cluster.
package final class DashboardService: BuildObserver {
    /// Between two writes of the savings: what a crash may lose of them.
    private static let maintenanceInterval = Duration.seconds(60)
    /// For a peer to say what it wants.
    private static let requestTimeout = Duration.seconds(10)

    private let own: LocalItems
    private let all: ClusterItems
    private let savings: SavingsStore
    private let links: DashboardLinks
    private let jobs: TaskRegistry

    /// Keeps the savings in a file below `root`, and shows nothing of its node before `show`.
    package init(root: String, costs: StepCosts, dialer: any PeerDialer, jobs: TaskRegistry) {
        self.jobs = jobs
        savings = SavingsStore(path: root + "/savings", costs: costs, dialer: dialer)
        own = LocalItems(savings: savings, jobs: jobs)
        all = ClusterItems(own: own, dialer: dialer, jobs: jobs)
        links = DashboardLinks(dialer: dialer)
    }

    /// The stream for pages and terminals.
    package var cluster: any DashboardStream { all }

    /// Names the node, once; it is not kept alive by that.
    package func show(_ node: any DashboardSource) { own.source.fulfil { [weak node] in node } }

    /// Says once where people reach this node's page; a shared address leads to other nodes too.
    package func setURL(_ address: String, isShared: Bool) { links.own.fulfil((address, isShared)) }

    /// Forgets old builds and writes the savings, again and again until the task is cancelled.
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

    /// Serves one stream of the service `live`.
    ///
    /// - Throws: when the peer sends what no node would, and when too many nodes watch.
    package func serve(_ stream: any PeerStream) async throws {
        switch try await stream.receive(Peerbuild_Peer_V1_LiveRequest.self, timeout: Self.requestTimeout).request {
        case .watch:
            try await withThrowingTaskGroup(of: Void.self) { group in
                defer { group.cancelAll() }
                group.addTask { try await self.own.watch { try await stream.send($0) } }
                // The peer says nothing more: an end or a reset means that nobody looks there.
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

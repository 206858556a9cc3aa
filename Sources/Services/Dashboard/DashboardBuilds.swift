package import Cluster
package import DashboardModel
internal import Interfaces
internal import Synchronization
internal import Tasks

/// Gives a node's builds their dashboard links, and keeps the timelines of the finished ones.
package final class DashboardBuilds: BuildObserver {
    /// Finished builds stay visible for ten minutes (in nanoseconds), within the limits of `endedMax`.
    private static let finishedBuildTTL: Int64 = 600_000_000_000
    private static let endedMax = (builds: 64, steps: 2_000)

    let links: DashboardLinks
    private let ended = Mutex<[BuildTimeline]>([])

    /// `url` is that of the node's dashboard, if it serves one; a shared URL also leads to other nodes.
    package init(url: (address: String, isShared: Bool)?, dialer: any PeerDialer) {
        links = DashboardLinks(own: url, dialer: dialer)
    }

    /// The finished builds, newest first.
    var finished: [BuildTimeline] { ended.withLock { $0.reversed() } }

    package func link(to reference: String, isClientRemote: Bool) async -> String? {
        await links.link(to: reference, isClientRemote: isClientRemote)
    }

    package func ended(_ timeline: BuildTimeline) {
        ended.withLock { ended in
            ended.append(timeline)
            var steps = ended.reduce(0) { $0 + $1.steps.count }
            while ended.count > Self.endedMax.builds || (steps > Self.endedMax.steps && ended.count > 1) {
                steps -= ended.removeFirst().steps.count
            }
        }
    }

    /// Removes finished builds whose TTL has expired.
    func expire() {
        let oldest = UnixTime.now() - Self.finishedBuildTTL
        ended.withLock { $0 = $0.filter { $0.summary.ended ?? 0 >= oldest } }
    }
}

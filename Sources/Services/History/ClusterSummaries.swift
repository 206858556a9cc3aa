internal import Cluster
internal import ClusterModel
package import Interfaces
internal import Tasks

/// Caches the build summaries of all live nodes; concurrent callers share one query to each node.
actor ClusterSummaries {
    private let store: HistoryStore
    private let peers: HistoryClient
    private let queries: SingleFlight<NoKey, Void>
    private var known: [PeerID: (mark: UInt64, outlines: [HistoryEntry])] = [:]
    /// The start of the query that produced `known`.
    private var refreshedAt: ContinuousClock.Instant?
    /// The merged list, which is valid until something changes.
    private var list: (mark: UInt64, outlines: [HistoryEntry])?

    init(store: HistoryStore, peers: HistoryClient, jobs: TaskRegistry) {
        self.store = store
        self.peers = peers
        queries = SingleFlight(jobs: jobs)
    }

    /// Returns one summary per reference, oldest first.
    ///
    /// The peers' summaries are at most `age` old.
    func merged(noOlderThan age: Duration) async -> [HistoryEntry] {
        await refresh(noOlderThan: age)
        // Read before the list, so that a concurrent change invalidates the cached list.
        let mark = store.mark
        if let list, list.mark == mark { return list.outlines }
        let outlines = HistoryMerge.merged(known.values.map(\.outlines) + [store.outlines()])
        list = (mark, outlines)
        return outlines
    }

    private func refresh(noOlderThan age: Duration) async {
        let earliest = ContinuousClock.now - age
        while refreshedAt.map({ $0 < earliest }) ?? true, !Task.isCancelled {
            // The running query may be too old; the first waiter to wake then starts a new one for all.
            do { try await queries.run { try await self.queryPeers() } } catch { return }
        }
    }

    /// Queries all live peers, which takes at most `HistoryClient.responseTimeout`.
    private func queryPeers() async throws {
        let began = ContinuousClock.now
        let answers = await peers.outlines(since: known.mapValues(\.mark))
        // A cancelled query may lack answers.
        try Task.checkCancellation()
        refreshedAt = began
        let live = Set(peers.dialer.livePeerIDs)
        if known.keys.contains(where: { !live.contains($0) }) {
            known = known.filter { live.contains($0.key) }
            list = nil
        }
        for (peer, answer) in answers {
            guard live.contains(peer), let outlines = answer.outlines else { continue }
            known[peer] = (answer.mark, outlines)
            list = nil
        }
    }
}

/// Merges the history entries of several nodes.
package enum HistoryMerge {
    /// Returns the newest entry for each reference, oldest build first.
    ///
    /// A running build is never hidden by a deletion, or by a later build with its reference that has ended.
    package static func merged(_ lists: [[HistoryEntry]]) -> [HistoryEntry] {
        var latest: [String: HistoryEntry] = [:]
        var running: [String: [HistoryEntry]] = [:]
        for entry in lists.joined() {
            if entry.isRunning { running[entry.reference, default: []].append(entry) }
            if let known = latest[entry.reference], !entry.supersedes(known) { continue }
            latest[entry.reference] = entry
        }
        // A list may be older than the end of a build.
        for entry in lists.joined() where entry.completed != nil {
            running[entry.reference]?.removeAll { $0.created == entry.created }
        }
        for (reference, builds) in running {
            guard let newest = latest[reference], !newest.isRunning else { continue }
            latest[reference] = builds.filter { newest.scope.contains($0.scope) }.max { $1.supersedes($0) } ?? newest
        }
        return latest.values.sorted { ($0.created, $0.reference) < ($1.created, $1.reference) }
    }
}

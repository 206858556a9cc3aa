internal import Cluster
internal import ClusterModel
internal import Gossip
package import Interfaces

/// What all live nodes know of builds: one question to each of them serves everybody who wants to know it at that time.
actor ClusterSummaries {
    private let store: HistoryStore
    private let peers: HistoryClient
    private var known: [PeerID: (mark: UInt64, outlines: [HistoryEntry])] = [:]
    /// When the questions were sent whose answers are `known`.
    private var refreshedAt: ContinuousClock.Instant?
    private var isRefreshing = false
    private var waiting: [CheckedContinuation<Void, Never>] = []
    /// Everything as one list, as long as nothing has changed since.
    private var list: (mark: UInt64, outlines: [HistoryEntry])?

    init(store: HistoryStore, peers: HistoryClient) {
        self.store = store
        self.peers = peers
    }

    /// One outline a reference, the oldest first; other nodes were asked at most `age` ago.
    func merged(noOlderThan age: Duration) async -> [HistoryEntry] {
        await refresh(noOlderThan: age)
        // Before the list: a change meanwhile makes it a new one next time.
        let mark = store.mark
        if let list, list.mark == mark { return list.outlines }
        let outlines = HistoryMerge.merged(known.values.map(\.outlines) + [store.outlines()])
        list = (mark, outlines)
        return outlines
    }

    /// What each of the other live nodes has just now.
    func ofPeers() async -> [[HistoryEntry]] {
        await refresh(noOlderThan: .zero)
        return known.values.map(\.outlines)
    }

    private func refresh(noOlderThan age: Duration) async {
        let earliest = ContinuousClock.now - age
        while refreshedAt.map({ $0 < earliest }) ?? true, !Task.isCancelled {
            if isRefreshing {
                // Its answers may be too old: whoever wakes first asks for all.
                await withCheckedContinuation { waiting.append($0) }
            } else {
                await queryPeers()
            }
        }
    }

    /// Ends in `HistoryPeers.answerLimit`, and so do the waits for it.
    private func queryPeers() async {
        isRefreshing = true
        let began = ContinuousClock.now
        let answers = await peers.outlines(since: known.mapValues(\.mark))
        // Then there may be answers missing, which others need.
        if !Task.isCancelled {
            refreshedAt = began
            let live = Set(peers.dialer.livePeers.map(\.id))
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
        isRefreshing = false
        for waiter in waiting { waiter.resume() }
        waiting = []
    }
}

/// What several nodes know of the same builds, as one list.
package enum HistoryMerge {
    /// The latest word on each reference, the oldest build first.
    package static func merged(_ lists: [[HistoryEntry]]) -> [HistoryEntry] {
        var latest: [String: HistoryEntry] = [:]
        for entry in lists.joined() {
            if let known = latest[entry.reference], !entry.supersedes(known) { continue }
            latest[entry.reference] = entry
        }
        return latest.values.sorted { ($0.created, $0.reference) < ($1.created, $1.reference) }
    }
}

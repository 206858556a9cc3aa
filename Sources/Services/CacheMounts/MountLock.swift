internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Scheduler

/// A cluster-wide lock of a cache mount, for `sharing=locked` or for commits: a claim that never has an outcome.
///
/// A holder that dies or hangs loses the lock like any claim. Each node has its own directory, so two holders in a
/// partitioned cluster corrupt nothing: if their writes conflict, the later ones are kept when the partition heals.
struct MountLock: Sendable {
    /// The interval at which the holder checks whether another node has become the arbiter.
    private static let pollInterval = Duration.milliseconds(250)

    let claims: ClaimClient
    let key: CacheKey

    /// Waits for the lock.
    func acquire() async throws -> GrantedClaim {
        guard case .granted(let claim) = try await claims.acquire(key) else { return .unclaimed }
        return claim
    }

    /// Holds the lock while `work` runs, also at later arbiters, and then releases it.
    func hold(_ claim: GrantedClaim, during work: () async -> Void) async {
        await withTaskGroup(of: Void.self) { group in
            group.addTask { await keep(claim) }
            group.addTask { await followArbiters(after: claim.arbiter) }
            await work()
            group.cancelAll()
        }
    }

    /// Keeps a claim until the task is cancelled, and claims again if its arbiter is lost.
    private func keep(_ first: GrantedClaim) async {
        var claim = first
        while await claim.waitUntilLost() {
            await claim.release()
            guard let next = try? await acquire() else { return }
            claim = next
        }
        while (try? await Task.sleep(for: .seconds(3_600))) != nil {}
        await claim.release()
    }

    /// Claims the lock at the current arbiter and its successor, so that no waiter gets there first if the arbiter
    /// dies.
    private func followArbiters(after first: PeerID?) async {
        let dialer = claims.dialer
        await withDiscardingTaskGroup { group in
            var known: Set<PeerID?> = [first]
            repeat {
                let members = dialer.livePeers.map(\.id) + [dialer.selfID]
                for arbiter in RendezvousHash.ranked(members, for: key.digest).prefix(2)
                where known.insert(arbiter).inserted {
                    group.addTask {
                        let response = try? await claims.acquire(key, nil, from: arbiter) { _ in }
                        if case .granted(let claim) = response { await keep(claim) }
                    }
                }
            } while (try? await Task.sleep(for: Self.pollInterval)) != nil
        }
    }
}

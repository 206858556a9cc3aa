internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Scheduler
internal import Tasks

/// The cluster-wide lock of a mount in `--single-branch-cache-mount`: claims that never have an outcome.
///
/// The holder has the claim at two of the first three arbiters, so one may be silent. All nodes claim in the same order.
/// A holder that dies or hangs loses the lock like any claim. Each node has its own directory, so two holders in a
/// partitioned cluster corrupt nothing: the mount branches, and later steps get the branch that was written last.
struct MountLock: Sendable {
    /// The interval at which the holder checks whether another node has become the arbiter.
    private static let pollInterval = Duration.milliseconds(250)
    /// The wait for an arbiter that is not needed; a step may wait that long a few times.
    private static let silenceTimeout = Duration.milliseconds(200)
    private static let quorum = 2

    let claims: ClaimClient
    let key: CacheKey

    /// The first `count` live members, by rendezvous hash.
    private func arbiters(_ count: Int) -> [PeerID] {
        RendezvousHash.first(count, of: claims.dialer.livePeerIDs + [claims.dialer.selfID], for: key.digest)
    }

    /// Waits for the lock; returns fewer claims than a quorum if too many arbiters are unreachable.
    func acquire() async throws -> [GrantedClaim] {
        let arbiters = arbiters(Self.quorum + ClaimSearch.attemptsMax - 1)
        var (granted, maySkip) = ([GrantedClaim](), arbiters.count > Self.quorum)
        for arbiter in arbiters where granted.count < Self.quorum && !Task.isCancelled {
            let next = maySkip ? await claimUnlessSilent(at: arbiter) : await claim(at: arbiter)
            if let next { granted.append(next) } else { maySkip = false }
        }
        guard Task.isCancelled else { return granted }
        for claim in granted { await claim.release() }
        throw CancellationError()
    }

    /// Waits for one arbiter's claim; nil if that is unreachable or the task is cancelled.
    private func claim(at arbiter: PeerID, isQueued: Promise<Void> = Promise()) async -> GrantedClaim? {
        let response = try? await claims.acquire(key, nil, from: arbiter) { _ in isQueued.fulfil(()) }
        guard case .granted(let claim) = response else { return nil }
        return claim
    }

    /// Unlike `whileResponsive`, it never returns a claim that was cancelled as it was granted.
    private func claimUnlessSilent(at arbiter: PeerID) async -> GrantedClaim? {
        let isQueued = Promise<Void>()
        return await withTaskGroup(of: GrantedClaim?.self) { group in
            group.addTask { await claim(at: arbiter, isQueued: isQueued) }
            group.addTask {
                try? await claims.dialer.clock.sleep(for: Self.silenceTimeout)
                if isQueued.outcome != nil { await Self.waitUntilCancelled() }
                return nil
            }
            let first = await group.next() ?? nil
            group.cancelAll()
            for await late in group { await late?.release() }
            return first
        }
    }

    /// Holds the lock while `work` runs, also at later arbiters, and then releases it.
    func hold(_ granted: [GrantedClaim], during work: () async -> Void) async {
        await withTaskGroup(of: Void.self) { group in
            for claim in granted { group.addTask { await keep(claim) } }
            group.addTask { await followArbiters(after: granted.compactMap(\.arbiter)) }
            await work()
            group.cancelAll()
        }
    }

    /// Keeps a claim until the task is cancelled, and claims again if the link to its arbiter breaks.
    private func keep(_ first: GrantedClaim) async {
        var current = first
        while await current.waitUntilLost() {
            await current.release()
            guard let arbiter = current.arbiter, let next = await claim(at: arbiter) else { return }
            current = next
        }
        await Self.waitUntilCancelled()
        await current.release()
    }

    /// Claims the lock at the members that become its first arbiters, so that no waiter gets a quorum there.
    private func followArbiters(after first: [PeerID]) async {
        await withDiscardingTaskGroup { group in
            var known = Set(first)
            repeat {
                for arbiter in arbiters(Self.quorum) where known.insert(arbiter).inserted {
                    group.addTask { if let next = await claim(at: arbiter) { await keep(next) } }
                }
            } while (try? await claims.dialer.clock.sleep(for: Self.pollInterval)) != nil
        }
    }

    private static func waitUntilCancelled() async { try? await Promise<Void>().value }
}

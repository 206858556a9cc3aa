internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Execution
package import OCI
internal import Solver
internal import Tasks
internal import Telemetry

/// Leases on the layers that other nodes keep for this node's builds.
///
/// A lookup or a step leases its result to the build that asked. The coordinator renews the results that are still
/// needed under its own name, because builds share them.
extension SolverShell {
    /// The longest time that the end of a build waits for holders; the leases at a slower holder end a little later.
    private static let releaseTimeout = Duration.seconds(1)

    private var leaseOwner: String { dryRun.map { "dry run \($0.build)" } ?? "coordinator \(dialer.selfID)" }

    /// The layers that running builds still need, by the peer that holds them.
    private var neededLayers: [PeerID: Set<Digest>] {
        var layers: [PeerID: Set<Digest>] = [:]
        let results = solver.neededResults.map { ($0.outputs.layers, $0.holders) }
        let failures = clients.values.flatMap(\.debugSnapshots.trees).map { ($0.chain.layers, $0.holders) }
        for (needed, holders) in results + failures {
            for holder in holders.nodes where holder != dialer.selfID {
                layers[holder, default: []].formUnion(needed.map(\.id))
            }
        }
        return layers
    }

    /// The local layers that running builds still need.
    ///
    /// Garbage collection reads this each time, so nothing stays pinned for a finished build.
    package var neededLocalLayers: Set<Digest> {
        let results = solver.neededResults.filter { $0.holders.contains(.node(dialer.selfID)) }
        return Set(results.flatMap(\.outputs.layers).map(\.id))
    }

    func startRenewingLeases() {
        guard !isRenewingLeases else { return }
        isRenewingLeases = true
        jobs.start { await self.renewLeasesWhileBuilding() }
    }

    /// Renews the leases on peers while builds run, because a result may wait for another branch longer than a lease
    /// lasts.
    private func renewLeasesWhileBuilding() async {
        while !clients.isEmpty, (try? await clock.sleep(for: leases.interval)) != nil {
            // Computed for each holder, so that a build that ends meanwhile gets no new leases.
            for holder in neededLayers.keys.sorted() {
                await leases.renew(neededLayers[holder]?.sorted() ?? [], at: [holder], owner: leaseOwner)
            }
        }
        isRenewingLeases = false
    }

    /// The peers at which a running build may have leases; nil if it continues at another coordinator and keeps them.
    func leaseHolders(of build: BuildID) -> Set<PeerID>? {
        guard let client = clients[build], client.link?.isLost != true else { return nil }
        let holders = solver.outcomes(for: build).values.flatMap { $0.result?.holders.nodes ?? [] }
        return client.executors.union(holders).subtracting([dialer.selfID])
    }

    /// Releases the leases of a build that has ended, and the coordinator's leases on what no other build needs.
    func releaseLeases(of build: BuildID, at holders: Set<PeerID>) async {
        let buildOwner = BuildTraceContext(build: build.rawValue, spans: nil).build
        _ = records.lease(layers: [], to: "", releasing: [buildOwner])
        // A lookup also leases records that the build has not used in the end.
        let holders: Set<PeerID> = holders.union(records.takeQueriedPeers(of: buildOwner))
        guard !holders.isEmpty else { return }
        let (needed, done) = (neededLayers, Promise<Void>())
        // A job, because the task of a cancelled build can make no calls.
        jobs.start { [leases, owner = leaseOwner] in
            _ = await holders.sorted().concurrentMap { holder in
                await leases.renew(
                    needed[holder]?.sorted() ?? [], at: [holder], owner: owner, releasing: [buildOwner, owner])
            }
            done.fulfil(())
        }
        _ = try? await withTimeout(Self.releaseTimeout, clock: clock) { try await done.value }
    }
}

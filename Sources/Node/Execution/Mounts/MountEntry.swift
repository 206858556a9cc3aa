internal import ClusterModel
internal import Foundation
internal import Gossip
internal import Logging
internal import Cluster
internal import Interfaces
internal import Solver
internal import Transfer
internal import Worker

/// A step's entry into the directory of a cache mount: brings it up to date, and warns of what the step will miss.
struct MountEntry {
    /// Parts of the ids of well-known caches whose tools go by content or version, and never by modification time.
    private static let contentKeyedCaches = [
        "go-build", "pkg/mod", "cache/apt", "lib/apt", "cache/apk", "cache/dnf", "cache/yum", "cache/pip", "cache/uv",
        ".npm", "pnpm", "yarn", ".m2", ".gradle", ".nuget", "cargo/registry", "cargo/git", "ccache",
    ]

    let mounts: ClusterMounts
    let mount: KeptMount
    let use: CacheMountUse
    let context: OperationContext

    /// `answers` are what the other members had of the mount when the step asked; nil where one did not answer.
    ///
    /// - Throws: `CancellationError`, the errors of `create`, and a failure that sends the step to another node.
    func run(_ answers: [(PeerID, MountStatus?)], _ create: CacheMountPlan.Create) async throws {
        var update = MountUpdate(mount, of: mounts)
        update.progress = context.progress
        let isExchanged = mounts.isExchanged(use.id)
        if isExchanged { try await pull(answers, with: update) }
        let notice = "waiting for the cache mount \(use.id), which is being saved or merged for another step"
        try await WaitNotice.during(notice, context.progress) { isOver in
            try await mount.inTurn {
                isOver()
                try await update.restoreIfNeeded()
                if !mount.directory.isThere {
                    try await create()
                    if isExchanged, use.hasInitialContent { _ = try? await mounts.saveInTurn(mount, isInitial: true) }
                }
                try Task.checkCancellation()
                if use.writes { warnOfBackdatedSources() }
                mount.change {
                    $0.users += 1
                    guard use.writes else { return }
                    ($0.writers, $0.written) = ($0.writers + 1, UnixTime.milliseconds)
                    $0.sources.record(use.sources, unixNanoseconds: UnixTime.now())
                }
            }
        }
    }

    private func pull(_ answers: [(PeerID, MountStatus?)], with update: MountUpdate) async throws {
        for other in mounts.replicas(of: use.key) where other !== mount { await mounts.save(other) }
        let own = mounts.status(of: use.key)
        var holders: [(node: PeerID, status: MountStatus)] = []
        for (node, status) in answers {
            guard let status else {
                warn(missing: node, "it did not answer")
                continue
            }
            if status.generation.id == mount.facts.generation.id { holders.append((node, status)) }
        }
        // The newest snapshot often contains the others.
        holders.sort { $0.status.vector.latest > $1.status.vector.latest }
        for (node, status) in holders {
            guard let failure = status.failure else { continue }
            if failure.isPermanent { try refuse(for: node, failure.reason) }
            warn(missing: node, failure.reason)
        }
        for (node, status) in [(node: mounts.dialer.selfID, status: own)] + holders {
            do { try await update.pull(status.vector, from: node) } catch {
                try Task.checkCancellation()
                if error is MountCopies.NoRoom, status.vector.covers(own.vector) { try refuse(for: node, "\(error)") }
                warn(missing: node, error is LayersUnavailable ? "the transfer failed" : "\(error)")
            }
        }
    }

    /// Refuses the step, so that it goes to a node whose writes cannot come here.
    ///
    /// Returns if that node takes no steps, or if this one has such writes too: then each would refuse it.
    private func refuse(for node: PeerID, _ reason: String) throws {
        guard mounts.status(of: use.key).failure == nil,
            mounts.dialer.livePeers.contains(where: { $0.id == node && !$0.load.isDraining })
        else { return }
        throw VertexFailure(
            "the cache mount \(use.id) cannot be copied from node \(mounts.dialer.name(of: node)) (\(reason)), so the step "
                + "has to run there; prune the mount, or name it in --local-cache-mount", blame: .node(.other))
    }

    private func warn(missing node: PeerID, _ reason: String) {
        let name = mounts.dialer.name(of: node)
        warn("may lack files that steps wrote on node \(name): \(reason)")
        mounts.logger.warning(
            "a step runs without the writes of another node to a cache mount",
            metadata: ["id": "\(use.id)", "node": "\(name)", "error": "\(reason)"])
    }

    private func warnOfBackdatedSources() {
        guard !Self.contentKeyedCaches.contains(where: { use.id.contains($0) }) else { return }
        let paths = mount.facts.sources.backdatedChanges(in: use.sources)
        guard let first = paths.first else { return }
        let more = paths.count > 1 ? " (and \(paths.count - 1) more)" : ""
        warn(
            "may hold outputs of other sources: \(first)\(more) differs from the last run of this command, but its "
                + "modification time is older than that run. Tools that compare times (make, ninja, Cargo) will not "
                + "rebuild it. Give each branch its own mount (id=NAME-$BRANCH), or use sharing=locked and touch the "
                + "sources in this step")
    }

    private func warn(_ text: String) {
        context.log(2, Array("peerbuild: warning: cache mount \(use.id) \(text)\n".utf8))
    }
}

internal import ClusterModel
internal import Logging
internal import OCI
internal import Peers
internal import Ports
internal import Snapshots
internal import Solver
internal import Tasks
internal import Worker

/// Gives an idle directory the content that a step starts with, and tells the step's clients; the caller has the turn.
struct MountStart {
    let mounts: ClusterMounts
    let mount: KeptMount
    let use: CacheMountUse
    let progress: OperationContext.Progress

    private var own: PeerID { mounts.dialer.selfID }

    func run() async {
        let step = MountState.Step(use)
        let isExchanged = mounts.isExchanged(use.id) && !use.isByHand
        if !mount.directory.isThere { mount.change { $0.state.vanished() } }
        var offers = use.isByHand ? [] : mounts.offers(of: mount.name)
        if isExchanged { offers += await find() }
        let state = mount.facts.state
        let chosen = state.choose(among: offers, for: step, on: own)
        for version in chosen {
            let holders = offers.filter { $0.version.layer == version.layer }.map(\.holder)
            if await take(version, from: holders) || Task.isCancelled { return }
        }
        if chosen.isEmpty, let large = offers.first(where: { state.isBetter($0.version.stamp, for: step) }) {
            say("\(describe(large.version, at: large.holder)) would take longer to fetch than it saves")
        }
        if !mount.directory.isThere || (isExchanged && state.isWorthless) {
            await empty(for: step, after: offers)
        } else if isExchanged, state.condition == .spoiled {
            say("it stays on this node, as a step that did not succeed may have written to it; --no-cache mends that")
        } else if isExchanged, let refusal = mount.facts.refusal {
            say("it stays on this node: \(refusal.reason)")
        }
    }

    private func find() async -> [MountOffer] {
        let found = try? await WaitNotice.during("asking other nodes for the cache mount \(use.id)", progress) { _ in
            await mounts.peers.find(mount.name)
        }
        for peer in found?.silent ?? [] { say("\(mounts.dialer.name(of: peer)) did not name its version in time") }
        return found?.offers ?? []
    }

    /// Whether the directory is that version now.
    private func take(_ version: MountVersion, from holders: [PeerID]) async -> Bool {
        let isHere = holders.contains(own)
        let described = describe(version, at: isHere ? own : holders[0])
        let line = "cache mount \(use.id): \(isHere ? "starting from" : "fetching") \(described)"
        progress(line, "", 0, 0, false)
        defer { progress(line, "", 0, 0, true) }
        do {
            try await mounts.copies.take(version, from: holders, into: mount)
            mounts.boundDigests(keeping: mount)
            return true
        } catch {
            guard !Task.isCancelled else { return false }
            let reason = error is LayersUnavailable ? "it is damaged or gone there" : "\(error)"
            say("the step runs without \(described): \(reason)")
            mounts.logger.warning(
                "a step runs without the newest version of a cache mount",
                metadata: ["id": "\(use.id)", "version": "\(described)", "error": "\(reason)"])
            if error is SnapshotError {
                // A new version shares files with the one before.
                for offer in mounts.offers(of: mount.name) { await mounts.check(offer.version.layer.id) }
            } else if error is LayersUnavailable {
                mounts.jobs.start { [peers = mounts.peers, name = mount.name] in
                    await peers.send(.doubt(version.layer.id), about: name, to: holders)
                }
            }
            return false
        }
    }

    /// The step itself makes the directory, with its initial content.
    private func empty(for step: MountState.Step, after offers: [MountOffer]) async {
        guard (try? await BlockingThread.runPooled { [mount] in try mount.directory.remove() }) != nil else { return }
        let now = UInt64(clamping: UnixTime.now() / 1_000_000)
        mount.change {
            $0.state.emptied(for: step, after: offers, unixMilliseconds: now)
            $0.refusal = nil
        }
    }

    private func describe(_ version: MountVersion, at holder: PeerID) -> String {
        let megabytes = (version.layer.bytes + 999_999) / 1_000_000
        return "version \(version.stamp.number) of \(mounts.dialer.name(of: holder)) (\(megabytes) MB)"
    }

    private func say(_ text: String) { progress("cache mount \(use.id): \(text)", "", 0, 0, true) }
}

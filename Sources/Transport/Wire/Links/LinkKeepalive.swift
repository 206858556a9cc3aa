internal import ClusterModel
internal import Logging
internal import UVLoop

/// Ends links whose handshake or silence lasts too long, and those that nobody uses.
///
/// It looks at links only while there are any, so that an idle node does not wake up for nothing. Lives on the loop's
/// thread.
final class LinkKeepalive {
    /// Fires `tick`.
    var timer: LoopTimer?
    private var isTicking = false

    /// Begins to look at links, unless it does.
    func start(in links: isolated PeerLinks) { tick(after: links.configuration.times.tick, in: links) }

    private func tick(after delay: Duration, in links: isolated PeerLinks) {
        guard !isTicking, !links.stopped else { return }
        do {
            try timer?.start(after: delay)
            isTicking = true
        } catch {
            links.logger.error("cannot start the keepalive timer of peer links", metadata: ["error": "\(error)"])
        }
    }

    /// Looks at all links, and again when the first of them may have something due.
    func tick(in links: isolated PeerLinks) {
        let now = links.now
        let times = links.configuration.times
        for link in links.table.all {
            guard link.peer != nil else {
                if link.started.duration(to: now) >= times.handshake {
                    links.telemetry.counted.handshakesTimedOut += 1
                    links.close(link, "\(WireError.handshakeTimedOut) \(times.handshake)")
                }
                continue
            }
            let silence = link.lastReceived.duration(to: now)
            if link.isPingPending, silence >= times.silence {
                links.telemetry.counted.linksSilent += 1
                links.close(link, "no answer for \(times.silence)")
            } else if silence >= times.ping, !link.isPingPending {
                link.isPingPending = true
                link.machine.streams.ping(link.number)
                link.pump(in: links)
            }
            closeIfIdle(link, now, in: links)
        }
        isTicking = false
        if !links.table.isEmpty { tick(after: untilNextTick(in: links), in: links) }
    }

    /// Until something may be due at a link: silence is noticed in time, and quiet links wake nobody for nothing.
    private func untilNextTick(in links: isolated PeerLinks) -> Duration {
        let now = links.now
        let times = links.configuration.times
        // What a link's state can change to in between waits for the next ping's turn at the longest.
        var wait = times.ping
        for link in links.table.all {
            guard link.peer != nil else {
                wait = min(wait, times.handshake - link.started.duration(to: now))
                continue
            }
            let limit = link.isPingPending ? times.silence : times.ping
            wait = min(wait, limit - link.lastReceived.duration(to: now))
            if let since = link.idleSince { wait = min(wait, times.idle - since.duration(to: now)) }
        }
        return max(wait, times.tick)
    }

    private func closeIfIdle(_ link: Link, _ now: ContinuousClock.Instant, in links: isolated PeerLinks) {
        guard link.failure == nil, let peer = link.peer, let since = link.idleSince else { return }
        let limit =
            links.table.isChosen(link) ? links.configuration.times.idle : links.configuration.times.silence
        guard since.duration(to: now) >= limit else { return }
        if !link.isLeaving {
            link.isLeaving = true
            link.idleSince = now
            link.machine.streams.goAway()
            link.pump(in: links)
        } else {
            // Asked already; the peer has no streams to keep it for.
            links.fail(link, .linkBroken(peer: peer, reason: "idle"))
        }
    }
}

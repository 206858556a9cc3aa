internal import ClusterModel
internal import Logging
internal import UVLoop

/// Pings silent links, and closes links that are idle or whose handshake or ping times out.
///
/// Its timer runs only while there are links, so an idle node does not wake up. It is confined to the event loop's
/// thread.
final class LinkKeepalive {
    /// Fires `tick`.
    var timer: LoopTimer?
    private var isTicking = false

    /// Starts the timer unless it is running.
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

    /// Checks all links and schedules the next check.
    func tick(in links: isolated PeerLinks) {
        let now = links.now
        let times = links.configuration.times
        for link in links.table.all {
            guard link.peer != nil else {
                if link.started.duration(to: now) >= times.handshakeTimeout {
                    links.telemetry.counted.handshakesTimedOut += 1
                    links.close(link, "\(WireError.handshakeTimedOut) \(times.handshakeTimeout)")
                }
                continue
            }
            let idleTime = link.lastReceived.duration(to: now)
            if link.isPingPending, idleTime >= times.pingTimeout {
                links.telemetry.counted.linksSilent += 1
                links.close(link, "no answer for \(times.pingTimeout)")
            } else if idleTime >= times.pingInterval, !link.isPingPending {
                link.isPingPending = true
                link.machine.streams.ping(link.number)
                link.pump(in: links)
            }
            closeIfIdle(link, now, in: links)
        }
        isTicking = false
        if !links.table.isEmpty { tick(after: untilNextTick(in: links), in: links) }
    }

    /// Returns the time until the earliest deadline of any link.
    private func untilNextTick(in links: isolated PeerLinks) -> Duration {
        let now = links.now
        let times = links.configuration.times
        // A deadline that arises in the meantime is noticed within one ping interval.
        var wait = times.pingInterval
        for link in links.table.all {
            guard link.peer != nil else {
                wait = min(wait, times.handshakeTimeout - link.started.duration(to: now))
                continue
            }
            let limit = link.isPingPending ? times.pingTimeout : times.pingInterval
            wait = min(wait, limit - link.lastReceived.duration(to: now))
            if let since = link.idleSince { wait = min(wait, times.idleTimeout - since.duration(to: now)) }
        }
        return max(wait, times.tick)
    }

    private func closeIfIdle(_ link: Link, _ now: ContinuousClock.Instant, in links: isolated PeerLinks) {
        guard link.failure == nil, let peer = link.peer, let since = link.idleSince else { return }
        let limit =
            links.table.isChosen(link) ? links.configuration.times.idleTimeout : links.configuration.times.pingTimeout
        guard since.duration(to: now) >= limit else { return }
        if !link.isLeaving {
            link.isLeaving = true
            link.idleSince = now
            link.machine.streams.goAway()
            link.pump(in: links)
        } else {
            // The go-away was already sent, and the peer has opened no streams since.
            links.fail(link, .linkBroken(peer: peer, reason: "idle"))
        }
    }
}

package import ClusterModel
internal import Logging
internal import UVLoop

/// Pings silent links, and closes links that are idle or whose handshake or ping times out.
///
/// Its timer runs only while there are links, so an idle node does not wake up.
extension PeerLinks {
    /// Starts the timer unless it is running.
    func scheduleKeepalive(after delay: Duration) {
        guard !isKeepaliveScheduled, !isStopped else { return }
        do {
            try keepaliveTimer?.start(after: delay)
            isKeepaliveScheduled = true
        } catch {
            logger.error("cannot start the keepalive timer of peer links", metadata: ["error": "\(error)"])
        }
    }

    /// Checks all links and schedules the next check.
    func checkLinks() {
        let now = now
        let times = configuration.times
        for link in table.all {
            guard link.peer != nil else {
                if link.started.duration(to: now) >= times.handshakeTimeout {
                    telemetry.counted.handshakesTimedOut += 1
                    close(link, "\(WireError.handshakeTimedOut) \(times.handshakeTimeout)")
                }
                continue
            }
            let idleTime = link.lastReceived.duration(to: now)
            if link.isPingPending, idleTime >= times.pingTimeout {
                telemetry.counted.linksSilent += 1
                close(link, "no answer for \(times.pingTimeout)")
            } else if idleTime >= times.pingInterval {
                ping(link)
            }
            closeIfIdle(link, now)
        }
        isKeepaliveScheduled = false
        if !table.isEmpty { scheduleKeepalive(after: untilNextTick()) }
    }

    /// Pings a peer, whose event loop answers whatever its services do; without a link, nothing is sent.
    package func ping(_ peer: PeerID) { if let link = anyLink(to: peer) { ping(link) } }

    /// Whether a link has received anything from the peer since `instant`.
    package func hasHeard(from peer: PeerID, since instant: ContinuousClock.Instant) -> Bool {
        anyLink(to: peer).map { $0.lastReceived >= instant } ?? false
    }

    private func anyLink(to peer: PeerID) -> Link? { table.link(to: peer) ?? table.all.first { $0.peer == peer } }

    private func ping(_ link: Link) {
        guard !link.isPingPending else { return }
        link.isPingPending = true
        link.machine.streams.ping(link.number)
        link.pump(in: self)
    }

    /// Returns the time until the earliest deadline of any link.
    private func untilNextTick() -> Duration {
        let now = now
        let times = configuration.times
        // A deadline that arises in the meantime is noticed within one ping interval.
        var wait = times.pingInterval
        for link in table.all {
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

    private func closeIfIdle(_ link: Link, _ now: ContinuousClock.Instant) {
        guard link.failure == nil, let peer = link.peer, let since = link.idleSince else { return }
        let limit = table.isChosen(link) ? configuration.times.idleTimeout : configuration.times.pingTimeout
        guard since.duration(to: now) >= limit else { return }
        if !link.isLeaving {
            link.isLeaving = true
            link.idleSince = now
            link.machine.streams.goAway()
            link.pump(in: self)
        } else {
            // The go-away was already sent, and the peer has opened no streams since.
            fail(link, .linkBroken(peer: peer, reason: "idle"))
        }
    }
}

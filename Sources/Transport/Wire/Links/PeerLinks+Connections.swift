internal import Admission
internal import ClusterKeys
package import ClusterModel
internal import Logging
internal import UVLoop

/// Dials, accepts, closes and reports links.
extension PeerLinks {
    func accepted(_ box: AcceptedConnection) {
        guard let connection = box.take() else { return }
        guard !isStopped, let remote = try? connection.remoteAddress(), admitHandshake(from: remote.host),
            table.count < WireLimits.linksMax
        else {
            telemetry.counted.handshakesRefused += 1
            return  // Dropping the connection closes it.
        }
        do {
            let machine = try LinkMachine(
                role: .listener, configuration: handshakeConfiguration(for: PeerAddress(remote)), pool: pool)
            let link = add(connection, machine, address: PeerAddress(remote), isDialer: false)
            link.startReading(in: self)
        } catch {
            logger.error("cannot accept peers", metadata: ["error": "\(error)"])
        }
    }

    /// Decides whether another connection may start its handshake, and evicts a pending one if there are too many.
    ///
    /// An address with more pending handshakes than `source` loses its oldest at once. Otherwise the victim gets a
    /// grace period, so that many nodes that connect together do not evict each other.
    private func admitHandshake(from source: String) -> Bool {
        let pending = table.pendingHandshakes
        guard pending.count >= WireLimits.pendingHandshakesMax else { return true }
        var queue = EvictionQueue()
        for link in pending { queue.insert(EvictionQueue.Entry(number: link.number, source: link.address.host)) }
        guard let victim = queue.victim, let oldest = table[victim.number] else { return false }
        let isOverdue = oldest.started.duration(to: now) >= WireLimits.pendingHandshakeGracePeriod
        guard isOverdue || queue.count(from: victim.source) > queue.count(from: source) + 1 else { return false }
        telemetry.counted.handshakesTimedOut += 1
        close(oldest, "too many pending handshakes")
        return true
    }

    /// Starts a link to `address`; its `dialWaiters` are woken when it is established or closed.
    func dial(_ address: PeerAddress) throws -> Link {
        guard table.count < WireLimits.linksMax else {
            throw WireError.unreachable(address: address, reason: "\(WireLimits.linksMax) links are open already")
        }
        var started: Link?
        do {
            let connection = try TCPConnection(loop: loop)
            let machine = try LinkMachine(
                role: .dialer, configuration: handshakeConfiguration(for: address), pool: pool)
            let link = add(connection, machine, address: address, isDialer: true)
            started = link
            let number = link.number
            try link.connection?.connect(to: SocketAddress(address)) { [weak self] error in
                self?.assumeIsolated { $0.connected(number, error) }
            }
            return link
        } catch {
            let failure = WireError.unreachable(address: address, reason: "\(error)")
            if let started { fail(started, failure) }
            throw failure
        }
    }

    private func add(
        _ connection: consuming TCPConnection, _ machine: LinkMachine, address: PeerAddress, isDialer: Bool
    ) -> Link {
        let link = Link(
            number: nextNumber(), isDialer: isDialer, address: address, connection: connection, machine: machine,
            now: now)
        table.add(link)
        scheduleKeepalive(after: configuration.times.tick)
        return link
    }

    private func connected(_ number: UInt64, _ error: UVError?) {
        guard let link = table[number] else { return }
        if let error { return fail(link, .unreachable(address: link.address, reason: error.description)) }
        link.isConnected = true
        link.startReading(in: self)
        link.pump(in: self)
    }

    /// Closes a link as broken, or as a failed handshake if it was not established.
    func close(_ link: Link, _ reason: String) {
        if let peer = link.peer {
            fail(link, .linkBroken(peer: peer, reason: reason))
        } else {
            fail(link, .handshakeFailed(address: link.address, reason: reason))
        }
    }

    /// Closes a link because of invalid input from the peer, and counts the cause.
    func close(_ link: Link, failure: any Error) {
        switch failure {
        case let failure as Handshake.Failure:
            if failure == .wrongKey {
                telemetry.counted.handshakesWithWrongKey += 1
                if !link.isDialer {
                    telemetry.warn(
                        .connections,
                        "\(link.address.host) is refused: it has another cluster key or cluster name, or is no node; "
                            + "give all nodes of a cluster the same --cluster-key-file and --cluster-name, or join with a new token",
                        link.address.host)
                }
            } else if failure == .protocol2 {
                return refuse(link, peerProtocol: 2)
            }
            // Send the TLS alert.
            link.pump(in: self)
            fail(link, .handshakeFailed(address: link.address, reason: failure.description))
        case let failure as LinkProtocolError:
            if failure == .damaged { telemetry.counted.linksDamaged += 1 } else { telemetry.counted.linksViolated += 1 }
            // The rate limit is by kind, not by text, so that a peer cannot flood the log with varying frames.
            telemetry.warn(
                failure == .damaged ? .damagedLinks : .violatedLinks, "peer link closed: \(failure)",
                "\(link.address), peer \(link.peer.map { "\($0)" } ?? "?")")
            close(link, failure.description)
        default: close(link, "\(failure)")
        }
    }

    func handle(_ event: LinkMachine.Event, on link: Link) {
        switch event {
        case .established(let peer, let bootID): established(link, peer, bootID)
        case .stream(let event): handle(event, on: link)
        }
    }

    private func refuse(_ link: Link, peerProtocol: UInt8) {
        let error = WireError.incompatibleVersion(
            address: link.address, own: configuration.protocolNumber, peer: peerProtocol)
        telemetry.warn(.incompatibleVersion, error.description, link.address.host)
        // Send this node's proof, so that the peer logs the mismatch too.
        link.pump(in: self)
        fail(link, error)
    }

    private func established(_ link: Link, _ peer: PeerID, _ bootID: UInt64) {
        guard peer != peerID else {
            // The dialing end learns the cause from this end's proof.
            link.pump(in: self)
            return fail(link, .handshakeFailed(address: link.address, reason: WireError.selfDialed))
        }
        guard !refusedPeers.contains(peer) else {
            return fail(link, .handshakeFailed(address: link.address, reason: "it was removed from the cluster"))
        }
        guard admits(peer, with: link.machine.key) else {
            telemetry.counted.handshakesWithWrongKey += 1
            let reason = "it uses a retired cluster key, and was no member when that key was retired"
            telemetry.warn(
                .retiredKey, "\(link.address.host) is refused: \(reason); give it the current key", link.address.host)
            return fail(link, .handshakeFailed(address: link.address, reason: reason))
        }
        guard link.machine.peerProtocol == configuration.protocolNumber else {
            return refuse(link, peerProtocol: link.machine.peerProtocol)
        }
        link.establish(peer: peer, bootID: bootID, at: now)
        link.provenKey = link.machine.key
        if configuration.keys.entries.contains(where: { $0.fingerprint == link.provenKey && !$0.isRetired }) {
            for other in table.all where other.peer == peer && other.bootID == bootID {
                other.provenKey = link.provenKey
                other.awaitsProof = false
            }
        }
        let sealing = configuration.keys.entries[0].fingerprint
        if let key = link.machine.key, key != sealing {
            peerKeys.recordMismatch(key, of: peer, at: link.address, sealing: sealing, now: now)
        } else {
            peerKeys.dialKeys.heard(sealing, at: link.address, sealing: sealing)
        }
        telemetry.counted.handshakesCompleted += 1
        if link.isDialer { telemetry.dialFailures[link.address] = nil }
        if let outdated = table.choose(link, own: peerID) {
            fail(outdated, .linkBroken(peer: peer, reason: "the peer was restarted"))
        }
        link.wakeDialers()
    }

    /// Closes a link's connection, fails its streams and wakes its waiters.
    ///
    /// It does nothing for a closed link.
    func fail(_ link: Link, _ error: WireError) {
        guard link.failure == nil else { return }
        link.failure = error
        link.connection = nil
        telemetry.counted.add(link)
        table.remove(link)
        if link.peer == nil {
            telemetry.counted.handshakesFailed += 1
            if link.isDialer { telemetry.dialFailures[link.address] = error }
            if link.isDialer, link.isConnected { peerKeys.dialKeys.failed(at: link.address) }
        } else if !link.isLeaving || !link.handles.isEmpty {
            telemetry.counted.linksBroken += 1
        }
        for event in link.machine.streams.fail() { handle(event, on: link) }
        link.wakeDialers()
        logger.debug("peer link ended", metadata: ["peer": "\(link.address)", "reason": "\(error)"])
    }

    /// The error of the last dial of an address; nil if it succeeded or is no longer remembered.
    package func dialFailure(at address: PeerAddress) -> WireError? { telemetry.dialFailures[address] }

    /// Handles a go-away frame: the link takes no new streams, and closes if it has none.
    func handleGoAway(_ link: Link) {
        link.isLeaving = true
        table.demote(link)
        if link.handles.isEmpty { close(link, "idle") }
    }

    private func admits(_ peer: PeerID, with key: KeyFingerprint?) -> Bool {
        guard let key else { return false }
        return configuration.keys.admits(peer, with: key, at: Self.unixSeconds)
    }

    /// Whether the link is established, and its peer has proved no key that admits it now.
    func hasOnlyRemovedKey(_ link: Link) -> Bool {
        guard let peer = link.peer else { return false }
        return !admits(peer, with: link.provenKey)
    }

    /// Closes all links and probes, whose keys and counters a copy of this process may also have.
    package func closeAllLinks(reason: String) {
        for link in table.all { close(link, reason) }
        for number in Array(probes.keys) { finishProbe(number, nil) }
    }

    /// Disconnects the peers that have only a removed key.
    ///
    /// A link that was made with such a key keeps its streams if a new handshake, in either direction, proves that its
    /// peer has an accepted key. The peer is dialed at its entry in `addresses` up to `attempts` times.
    package func closeLinksOfRemovedKeys(addresses: [PeerID: PeerAddress], attempts: Int, interval: Duration) async {
        let numbers = table.numbers
        // A handshake that is under way is checked when it completes.
        func unproven() -> [Link] { numbers.compactMap { table[$0] }.filter(hasOnlyRemovedKey) }
        for _ in 0..<attempts {
            let links = unproven()
            guard !links.isEmpty, !isStopped else { return }
            for address in Set(links.compactMap { link in link.peer.flatMap { addresses[$0] } }) {
                _ = try? dial(address)
            }
            guard (try? await Task.sleep(for: interval)) != nil else { return }
        }
        for link in unproven() { close(link, "its cluster key was removed") }
    }

    /// The number of consecutive TCP retransmissions by peer; peers whose data is acknowledged in time are left out.
    package func retransmissions() -> [PeerID: Int] {
        var counts: [PeerID: Int] = [:]
        for link in table.all {
            let count = link.connection?.retransmissions ?? 0
            if let peer = link.peer, count > counts[peer] ?? 0 { counts[peer] = count }
        }
        return counts
    }

    /// Resets all links to a peer, so that their streams fail at both ends without waiting for a timeout.
    package func resetLinks(to peer: PeerID, reason: String) {
        for link in table.all where link.peer == peer {
            link.connection?.resetOnClose()
            fail(link, .linkBroken(peer: peer, reason: reason))
        }
    }

    /// The state and traffic of each link, sorted by peer and then by age.
    package func linkReports() -> [LinkReport] {
        table.all.compactMap { $0.report(at: now) }.sorted { ($0.peer, $1.age) < ($1.peer, $0.age) }
    }
}

/// The buffers and the rate limit that all links share.
extension PeerLinks {
    /// Returns the buffer for a link's next read.
    func readBuffer(of number: UInt64) -> ReadBuffer {
        table[number]?.machine.readBuffer() ?? ReadBuffer(pool.take(), from: 0)
    }

    /// Returns the link's next records, unless the socket's send queue is full or a batch is outstanding.
    func fill(_ link: Link) -> RecordBatch? {
        guard let pending = link.connection?.pendingWriteBytes, pending < WireLimits.unsentBytesMax else { return nil }
        var allowance = limiter?.allowance(at: now) ?? Int.max
        let before = allowance
        let (batch, events) = link.machine.fill(bulkAllowance: &allowance)
        if limiter != nil {
            limiter?.spend(before - allowance)
            if allowance <= 0, link.machine.streams.isBulkWaiting { waitForAllowance() }
        }
        link.handle(events, in: self)
        return link.failure == nil ? batch : nil
    }

    // MARK: Rate limit

    /// Schedules `resumeAfterRateLimit` for the time when the rate limit has tokens again.
    private func waitForAllowance() {
        guard !isWaitingForAllowance, let limiter else { return }
        telemetry.counted.rateLimited += 1
        do {
            try limitTimer?.start(after: limiter.pause + .milliseconds(1))
            isWaitingForAllowance = true
        } catch {
            logger.error("cannot start the timer of the rate limit", metadata: ["error": "\(error)"])
        }
    }

    /// Resumes all links, rotating which one goes first.
    func resumeAfterRateLimit() {
        isWaitingForAllowance = false
        let numbers = table.numbers
        let first = numbers.firstIndex { $0 > lastLimited } ?? 0
        for number in numbers[first...] + numbers[..<first] {
            guard let link = table[number] else { continue }
            link.pump(in: self)
            if !isWaitingForAllowance { lastLimited = number }
        }
    }
}

/// Boxes a noncopyable connection, so that a closure can pass it on.
// @unchecked: filled and emptied on the loop's thread.
final class AcceptedConnection: @unchecked Sendable {
    private var connection: TCPConnection?

    init(_ connection: consuming TCPConnection) { self.connection = consume connection }

    /// Returns the connection on the first call and nil afterwards.
    func take() -> TCPConnection? {
        let taken = connection.take()
        return taken
    }
}

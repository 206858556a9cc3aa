package import ClusterModel
package import DNS
internal import IPAddresses

/// The state machine for discovering nodes by multicast DNS and DNS-SD (RFC 6762, RFC 6763).
///
/// It answers for the service `_peerbuild._udp.local`. Its instance is named after the node's ID, so the name is unique
/// without probing. It queries for other instances with exponential backoff. A discovered address is only a seed:
/// joining still needs the cluster key. Pass each event with the current time and perform the effects in order.
package struct MDNSResponder: Sendable {
    package enum Event: Sendable {
        case start
        /// A datagram to the multicast group, and its source port.
        case datagram([UInt8], port: UInt16)
        case timer
        /// Withdraws the announcement.
        case stop
    }

    package enum Effect: Hashable, Sendable {
        /// Send to the multicast group, from its port, on all interfaces.
        case send([UInt8])
        /// Deliver `.timer` at this instant. Replaces the former wake.
        case wake(at: MonotonicInstant)
        /// All currently known addresses.
        case found([PeerAddress])
    }

    package static let service = DNSName(["_peerbuild", "_udp", "local"])
    /// RFC 6762, section 3.
    package static let port: UInt16 = 5_353
    /// The TTL of records in seconds, as section 10 recommends for those that name a host.
    static let lifetime: UInt32 = 120
    /// The maximum number of tracked nodes; further ones are ignored.
    package static let foundMax = 32
    /// The maximum number of addresses per node.
    private static let addressesMax = 4
    private static let queryIntervalMin = Duration.seconds(1)
    /// Section 5.2 allows an hour.
    ///
    /// A starting node announces itself, so queries only make up for lost packets.
    private static let queryIntervalMax = Duration.seconds(60)
    /// A node announces itself twice, a second apart (section 8.3).
    private static let announcements = 2
    /// The random delay of a response in milliseconds, which avoids collisions (section 6).
    private static let answerDelay = 20...120

    private struct Found: Sendable {
        var addresses: [PeerAddress]
        var until: MonotonicInstant
    }

    private let instance: DNSName
    private let host: DNSName
    private let addresses: [PeerAddress]
    private var random: SplitMix64
    private var found: [DNSName: Found] = [:]
    private var queryAt: MonotonicInstant?
    private var queryInterval = queryIntervalMin
    private var announceAt: MonotonicInstant?
    private var announcementsLeft = announcements
    private var answerAt: MonotonicInstant?
    private var hasStopped = false
    private var effects: [Effect] = []
    /// The number of malformed messages received.
    package private(set) var malformed: UInt64 = 0

    /// `addresses` are the node's advertised IP addresses, all with the same port.
    package init(id: PeerID, addresses: [PeerAddress], random: SplitMix64) {
        let name = "\(id)"
        instance = DNSName(labels: [Array(name.utf8)] + Self.service.labels)
        host = DNSName(["peerbuild-" + name, "local"])
        self.addresses = Array(addresses.prefix(Self.addressesMax))
        self.random = random
    }

    package mutating func handle(_ event: Event, at now: MonotonicInstant) -> [Effect] {
        effects = []
        guard !hasStopped else { return effects }
        switch event {
        case .start:
            let delay = randomDelay()
            queryAt = now + delay
            announceAt = now + delay
        case .datagram(let bytes, let port): receive(bytes, port, at: now)
        case .timer: runDue(at: now)
        case .stop:
            effects.append(.send(response(lifetime: 0).encoded()))
            hasStopped = true
            return effects
        }
        if let next = [queryAt, announceAt, answerAt, found.values.map(\.until).min()].compactMap(\.self).min() {
            effects.append(.wake(at: next))
        }
        return effects
    }

    private mutating func randomDelay() -> Duration {
        .milliseconds(Self.answerDelay.lowerBound + Int(random.next() >> 33) % Self.answerDelay.count)
    }

    private mutating func runDue(at now: MonotonicInstant) {
        if let due = queryAt, due <= now {
            effects.append(.send(query().encoded()))
            queryAt = now + queryInterval
            queryInterval = min(queryInterval * 2, Self.queryIntervalMax)
        }
        if let due = announceAt, due <= now {
            effects.append(.send(response(lifetime: Self.lifetime).encoded()))
            announcementsLeft -= 1
            announceAt = announcementsLeft > 0 ? now + .seconds(1) : nil
        }
        if let due = answerAt, due <= now {
            effects.append(.send(response(lifetime: Self.lifetime).encoded()))
            answerAt = nil
        }
        let count = found.count
        found = found.filter { $0.value.until > now }
        if found.count != count { reportFound() }
    }

    // MARK: Messages

    private func query() -> DNSMessage {
        var message = DNSMessage(isResponse: false)
        message.questions = [DNSMessage.Question(name: Self.service, kind: DNSMessage.Kind.ptr.rawValue)]
        // Known-answer suppression (section 7.1).
        for name in found.keys.sorted(by: { $0.labels[0].lexicographicallyPrecedes($1.labels[0]) }) {
            message.records.append(pointer(to: name, lifetime: Self.lifetime))
        }
        return message
    }

    private func pointer(to name: DNSName, lifetime: UInt32) -> DNSMessage.Record {
        DNSMessage.Record(name: Self.service, lifetime: lifetime, content: .pointer(name))
    }

    private func response(lifetime: UInt32) -> DNSMessage {
        var message = DNSMessage(isResponse: true)
        let port = addresses.first?.port ?? 0
        message.records = [
            pointer(to: instance, lifetime: lifetime),
            DNSMessage.Record(
                name: instance, lifetime: lifetime, content: .service(target: host, port: port), isUnique: true),
            // A TXT record must be there, with one empty string at least (RFC 6763, section 6.1).
            DNSMessage.Record(name: instance, lifetime: lifetime, content: .text([0]), isUnique: true),
        ]
        for address in addresses where address.port == port {
            guard let bytes = IPAddress(address.host)?.bytes else { continue }
            message.records.append(
                DNSMessage.Record(name: host, lifetime: lifetime, content: .address(bytes), isUnique: true))
        }
        return message
    }

    private mutating func receive(_ bytes: [UInt8], _ port: UInt16, at now: MonotonicInstant) {
        let message: DNSMessage
        do throws(CodecError) { message = try DNSMessage(decoding: bytes) } catch {
            malformed += 1
            return
        }
        if message.isResponse {
            // A response from another port is not multicast DNS (section 6).
            if port == Self.port { learn(message.records, at: now) }
        } else if needsResponse(message), answerAt == nil {
            answerAt = now + randomDelay()
        }
    }

    private func needsResponse(_ query: DNSMessage) -> Bool {
        let kinds: Set<UInt16> = [DNSMessage.Kind.ptr.rawValue, 255]
        let isQueried = query.questions.contains {
            $0.name == Self.service && kinds.contains($0.kind) || $0.name == instance
        }
        let isKnown = query.records.contains {
            $0.content == .pointer(instance) && $0.lifetime >= Self.lifetime / 2
        }
        return isQueried && !isKnown
    }

    /// Records the service's instances.
    ///
    /// An instance and its addresses must be in one message, as all nodes send them.
    private mutating func learn(_ records: [DNSMessage.Record], at now: MonotonicInstant) {
        var hosts: [DNSName: [[UInt8]]] = [:]
        for record in records {
            guard case .address(let bytes) = record.content else { continue }
            hosts[record.name, default: []].append(bytes)
        }
        var hasChanged = false
        for record in records where record.name != instance && Self.isInstance(record.name) {
            guard case .service(let target, let port) = record.content, port > 0 else { continue }
            guard record.lifetime > 0 else {
                hasChanged = found.removeValue(forKey: record.name) != nil || hasChanged
                continue
            }
            let known = hosts[target, default: []].prefix(Self.addressesMax).compactMap { bytes in
                Self.host(of: bytes).map { PeerAddress(host: $0, port: port) }
            }
            guard !known.isEmpty, found[record.name] != nil || found.count < Self.foundMax else { continue }
            hasChanged = hasChanged || found[record.name]?.addresses != known
            let seconds = Int64(min(record.lifetime, Self.lifetime))
            found[record.name] = Found(addresses: known, until: now + .seconds(seconds))
        }
        if hasChanged { reportFound() }
    }

    private static func isInstance(_ name: DNSName) -> Bool {
        name.labels.count == service.labels.count + 1 && Array(name.labels.dropFirst()) == service.labels
    }

    private mutating func reportFound() {
        effects.append(.found(found.values.flatMap(\.addresses).sorted()))
    }
}

extension MDNSResponder {
    /// Formats the address in a record; nil if it is malformed, or cannot be a node's.
    static func host(of bytes: [UInt8]) -> String? {
        guard [4, 16].contains(bytes.count) else { return nil }
        let address = IPAddress(bytes: bytes)
        // Neither unspecified nor multicast; a link-local IPv6 address would need a zone.
        let isUsable =
            address.isIPv4
            ? (1..<224).contains(address.bytes[0]) : bytes[0] != 0xFF && !address.isLinkLocal && !address.isUnspecified
        return isUsable ? address.text : nil
    }
}

internal import ClusterModel

/// Handles incoming datagrams: first their sender, then each record.
extension Membership {
    mutating func receive(_ bytes: [UInt8], from origin: Origin, at now: MonotonicInstant) {
        guard local.stage != .waiting else { return }
        local.outbox.counters.received.datagrams += 1
        local.outbox.counters.received.bytes += UInt64(bytes.count)
        guard origin.id != local.id else { return handleOwnIdentity(origin) }
        if let known = local.table.bootID(of: origin.id), known > origin.bootID {
            return replyToOldBoot(of: origin, known: known, bytes: bytes.count)
        }
        detector.recordContact(origin, at: now, as: &local)
        let records: [GossipRecord]
        do throws(CodecError) {
            records = try GossipCodec.decode(bytes)
        } catch {
            local.outbox.counters.dropped.malformed += 1
            local.outbox.effects.append(.notice(.malformed(from: origin.source, error)))
            return
        }
        var questions = 0
        let requestsMax = local.table.isExpected(origin) ? GossipCodec.requestsMax : GossipCodec.unverifiedRequestsMax
        for record in records {
            if record.needsReply {
                questions += 1
                guard questions <= requestsMax else {
                    local.outbox.counters.dropped.questions += 1
                    continue
                }
            }
            apply(record, of: bytes.count, from: origin, at: now)
        }
    }

    private mutating func replyToOldBoot(of origin: Origin, known: UInt64, bytes: Int) {
        local.outbox.counters.dropped.oldBoot += 1
        // A process that its clone has displaced receives nothing else. The reply is shorter than any ping.
        guard bytes >= GossipCodec.pingBytes else { return }
        let incarnation = local.table.incarnation(of: origin.id) ?? 0
        local.outbox.send([.clear(subject: origin.id, bootID: known, incarnation: incarnation)], to: origin.source)
    }

    /// `bytes` is the length of the datagram that the record came in.
    private mutating func apply(_ record: GossipRecord, of bytes: Int, from origin: Origin, at now: MonotonicInstant) {
        switch record {
        case .ping(let payload): pingReceived(payload, bytes: bytes, from: origin, at: now)
        case .ack(let incarnation, let payload, let seenAt):
            local.learn(payload, of: origin, at: now)
            detector.answered(payload.number, incarnation: incarnation, by: origin, at: now, as: &local)
            if payload.stateHash != local.table.stateHash { antiEntropy.repair(origin, payload, at: now, as: &local) }
            if let seenAt { local.wasSeen(at: seenAt, by: origin.id, now) }
        case .echo(let number, let incarnation, let seenAt):
            detector.answered(number, incarnation: incarnation, by: origin, at: now, as: &local)
            if let seenAt { local.wasSeen(at: seenAt, by: origin.id, now) }
        case .indirectProbe(let number, let subject):
            guard local.table.isExpected(origin) || bytes >= GossipCodec.vouchBytes else {
                local.outbox.counters.dropped.relays += 1
                return
            }
            detector.prober.relay(number, subject: subject, for: origin.source, at: now, as: &local)
        case .vouch(let number, let boot, let incarnation):
            detector.vouched(number, bootID: boot, incarnation: incarnation, by: origin.id, at: now, as: &local)
        case .nack(let number): detector.prober.nackReceived(number)
        case .accuse(let accusation): detector.accusationReceived(accusation, from: origin, at: now, as: &local)
        case .confirm(let accusation): detector.confirmationReceived(accusation, from: origin, at: now, as: &local)
        case .clear(local.id, let boot, _):
            if boot > local.bootID { antiEntropy.repairByStream(with: origin, at: now, as: &local) }
        case .clear(let subject, let boot, let incarnation):
            detector.handleAlive(subject, bootID: boot, incarnation: incarnation, at: now, as: &local)
        case .alive(let alive): receive(alive, at: now)
        case .refute(let id, let boot, let incarnation):
            handleRefutation(of: id, bootID: boot, incarnation: incarnation, at: now)
        case .buckets(let hashes): antiEntropy.bucketsReceived(hashes, from: origin, at: now, as: &local)
        case .bucket(let index, let count, let statuses):
            bucketReceived(index, of: count, statuses, from: origin, at: now)
        case .want(let ids): antiEntropy.wanted(ids, by: origin, at: now, as: &local)
        case .claim(let claim): receive(claim, at: now)
        case .load(let id, let boot, let load, let age):
            local.learn(load, of: id, bootID: boot, age: age, rebroadcast: true, at: now)
        case .cacheSummary(let cacheSummary): local.learn(cacheSummary, of: origin.id, bootID: origin.bootID)
        case .user(let user): local.learn(user, at: now)
        case .direct(let bytes): local.deliverDirect(bytes, from: origin)
        }
    }

    private mutating func pingReceived(
        _ payload: ProbePayload, bytes: Int, from origin: Origin, at now: MonotonicInstant
    ) {
        local.learn(payload, of: origin, at: now)
        local.answer(payload, to: origin, bytes: bytes, at: now)
        // An unknown sender is discovered only through its own ping.
        guard !local.table.knows(origin) || payload.stateHash != local.table.stateHash else { return }
        antiEntropy.repair(origin, payload, at: now, as: &local)
    }
}

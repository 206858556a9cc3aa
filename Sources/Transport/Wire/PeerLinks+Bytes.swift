internal import ClusterModel
internal import Logging
internal import UVLoop

/// Bytes of all links together: the memory that they pass through, and the limit of what they send.
extension PeerLinks {
    /// Where a link's next bytes go.
    func room(of number: UInt64) -> ReadBuffer { table[number]?.machine.room() ?? ReadBuffer(pool.take(), from: 0) }

    /// The next records, unless the kernel has enough or others are being sealed.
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

    /// Looks at all links again when the limit lets something pass.
    private func waitForAllowance() {
        guard !isWaitingForAllowance, let limiter else { return }
        journal.counted.rateLimited += 1
        do {
            try limitTimer?.start(after: limiter.pause + .milliseconds(1))
            isWaitingForAllowance = true
        } catch {
            logger.error("cannot wait for the rate limit", metadata: ["error": "\(error)"])
        }
    }

    /// Links take turns at being the first.
    func allowanceIsBack() {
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

import Dispatch
import Synchronization
import Testing
import UVLoop
import Wire

@Suite(.timeLimit(.minutes(1))) struct InboxTests {
    /// A reader on the event loop, like the shell of the membership protocol.
    private actor Reader {
        private let links: PeerLinks
        /// For each datagram that was read, the number that the links had received by then.
        private(set) var counts: [UInt64] = []

        nonisolated var unownedExecutor: UnownedSerialExecutor { links.unownedExecutor }

        init(links: PeerLinks) { self.links = links }

        func read() async {
            while await links.datagrams.next() != nil { count() }
        }

        private func count() { counts.append(links.assumeIsolated { $0.counters().datagramsIn }) }
    }

    @Test func `a reader on the event loop gets each datagram before the loop continues`() async throws {
        try await withPair { left, right in
            let reader = Reader(links: right.links)
            await right.links.startTask(staysOnLoop: true) { await reader.read() }
            try await left.links.sendDatagram([0], to: right.address)
            await eventually("the reader runs") { await reader.counts == [1] }
            // The receiver's loop is blocked meanwhile, so that it finds all datagrams at once.
            let blocked = Atomic(false)
            let sent = DispatchSemaphore(value: 0)
            right.links.loop.perform {
                blocked.store(true, ordering: .relaxed)
                _ = sent.wait(timeout: .now() + 60)
            }
            await eventually("the loop is blocked") { blocked.load(ordering: .relaxed) }
            for _ in 2...5 { try await left.links.sendDatagram([0], to: right.address) }
            sent.signal()
            await eventually("all are read") { await reader.counts.count == 5 }
            #expect(await reader.counts == [1, 2, 3, 4, 5])
        }
    }

    @Test func `a cancelled reader leaves the datagrams to the next one, and stopping ends a wait`() async throws {
        try await withPair { left, right in
            let cancelled = Task { await right.links.datagrams.next() }
            _ = await right.links.counters()
            cancelled.cancel()
            #expect(await cancelled.value == nil)
            try await left.links.sendDatagram([1], to: right.address)
            #expect(await right.links.datagrams.next()?.bytes == [1])
            async let last = right.links.datagrams.next()
            await right.links.stop()
            #expect(await last == nil)
        }
    }
}

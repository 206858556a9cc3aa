import Admission
import Testing

struct EvictionQueueTests {
    @Test func `the oldest connection of the source with the most connections is evicted first`() {
        var queue = EvictionQueue()
        for (number, source) in [(1, "probe"), (4, "flood"), (2, "flood"), (3, "client"), (5, "flood")] {
            queue.insert(EvictionQueue.Entry(number: UInt64(number), source: source))
        }
        #expect(queue.count == 5 && queue.count(from: "flood") == 3)
        var order: [UInt64] = []
        while let victim = queue.victim, queue.remove(victim) { order.append(victim.number) }
        #expect(order == [2, 4, 1, 3, 5])
        let wasThere = queue.remove(EvictionQueue.Entry(number: 1, source: "probe"))
        #expect(!wasThere && queue.count == 0)
    }
}

import CacheMap
import ClusterModel
import Interfaces
import OCI
import Solver
import Synchronization
import Testing

@testable import Coordinator

struct StepCrashesTests {
    private let key = CacheKey(Digest.of([1]))
    private func node(_ number: UInt64) -> PeerID { PeerID(rawValue: number) }

    @Test func `only nodes that crash while running the step are counted`() {
        let crashes = StepCrashes()
        // The step was only queued on node 1 and had ended on node 2; node 3 left gracefully.
        crashes.ended(key, lost: node(1))
        crashes.began(key, on: node(2), named: "n2")
        crashes.ended(key)
        crashes.began(key, on: node(3), named: "n3")
        crashes.ended(key, lost: node(3))
        for number in UInt64(1)...3 { crashes.nodeLost(node(number), hasLeft: number == 3) }
        for number in UInt64(4)...6 {
            #expect(crashes.failure(of: key) == nil)
            crashes.began(key, on: node(number), named: "n\(number)")
            if number == 4 { crashes.ended(key, lost: node(4)) }
            crashes.nodeLost(node(number), hasLeft: false)
        }
        #expect(crashes.failure(of: key)?.message.contains("(n4, n5, n6)") == true)
        #expect(crashes.failure(of: CacheKey(Digest.of([2]))) == nil)
    }

    @Test func `the client is notified of crashes, and of attempts on the coordinator until it drains`() {
        final class Client: Sendable { let counted = Mutex<Set<String>>([]) }
        let client = Client()
        let crashes = StepCrashes(coordinator: node(1)) { attempt, counts in
            client.counted.withLock { $0 = counts ? $0.union([attempt.text]) : $0.subtracting([attempt.text]) }
        }
        func carried() -> [String] {
            ClientTraits(headerValues: client.counted.withLock { $0.map { "crash=" + $0 } }).crashes.map(\.nodeName)
                .sorted()
        }
        crashes.began(key, on: node(2), named: "n2")
        #expect(carried() == [])
        crashes.ended(key, lost: node(2))
        crashes.began(key, on: node(1), named: "n1")
        #expect(carried() == ["n1", "n2"])
        crashes.close()
        #expect(carried() == ["n2"])
    }
}

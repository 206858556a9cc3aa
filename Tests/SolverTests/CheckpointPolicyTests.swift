import CacheMap
import OCI
import Solver
import Testing

struct CheckpointPolicyTests {
    @Test func `results are replicated when they are costly enough and another step runs, and retried if refused`()
        throws
    {
        let keys = (0...3).map { CacheKey(Digest.of([UInt8($0)])) }
        var results = CheckpointPolicy()
        // First too little work; then enough, but no other step is running.
        let early = [
            results.placed(), results.ended(making: (keys[0], 0.5)), results.placed(),
            results.ended(making: (keys[1], 0.5)),
        ]
        let placed = results.placed()
        let batch = try #require(placed)
        #expect(early.allSatisfy { $0 == nil } && batch.keys == Array(keys[...1]) && batch.bytesMax == 10_000_000)
        _ = results.placed()
        results.refused(batch)
        let beside = results.ended(making: (keys[2], 2))
        #expect(beside?.keys == Array(keys[...2]) && beside?.seconds == 3)
        // A node without peers would offer them before every step.
        results.refused(try #require(beside))
        let again = [results.placed(), results.ended(making: (keys[3], 0.5)), results.placed()]
        #expect(again.allSatisfy { $0 == nil })
    }
}

import OCI
import Testing

@testable import CacheMap

/// A violated internal invariant ends the process, because it would otherwise spread as wrong digests and lost layers.
struct InvariantTests {
    @Test func `applying a delta to a digest of another epoch traps`() async {
        await #expect(processExitsWith: .failure) {
            var view = PeerView(epoch: 1)
            _ = view.apply(MapDelta(epoch: 2, sequence: 1, root: 0, isPartial: false, adds: [], removes: []))
        }
    }

    @Test func `finishing an eviction that never started traps`() async {
        await #expect(processExitsWith: .failure) {
            var leases = LeaseTable()
            leases.finish([Digest.of([1])])
        }
    }
}

internal import OCI
internal import Testing

@testable internal import Snapshots

@Suite struct LayerPinCountsTests {
    private let one = Digest.of([1])
    private let two = Digest.of([2])

    @Test func `a layer is pinned until each pin was taken back`() {
        var uses = LayerPinCounts()
        uses.pin([one, two])
        uses.pin([one])
        uses.unpin([one, two])
        #expect(uses.isPinned(one) && !uses.isPinned(two))
        uses.unpin([one])
        #expect(!uses.isPinned(one))
    }

    @Test func `a pin that is taken back twice is a bug`() async {
        await #expect(processExitsWith: .failure) {
            var uses = LayerPinCounts()
            uses.pin([Digest.of([1])])
            uses.unpin([Digest.of([1])])
            uses.unpin([Digest.of([1])])
        }
    }
}

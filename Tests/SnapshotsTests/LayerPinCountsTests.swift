internal import OCI
internal import Testing

@testable internal import Snapshots

@Suite struct LayerPinCountsTests {
    private let one = Digest.of([1])
    private let two = Digest.of([2])

    @Test func `a layer stays pinned until every pin is released`() {
        var uses = LayerPinCounts()
        uses.pin([one, two])
        uses.pin([one])
        uses.unpin([one, two])
        #expect(uses.isPinned(one) && !uses.isPinned(two))
        uses.unpin([one])
        #expect(!uses.isPinned(one))
    }

    @Test func `releasing a pin twice traps`() async {
        await #expect(processExitsWith: .failure) {
            var uses = LayerPinCounts()
            uses.pin([Digest.of([1])])
            uses.unpin([Digest.of([1])])
            uses.unpin([Digest.of([1])])
        }
    }
}

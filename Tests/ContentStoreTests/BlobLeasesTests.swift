import OCI
import Testing

@testable import ContentStore

@Suite struct BlobLeasesTests {
    @Test func `a scope that always has a lease remembers only the blobs that its open leases protect`() {
        var leases = BlobLeases()
        var previous = leases.begin(in: "shop")
        for number in UInt8(1)...10 {
            let next = leases.begin(in: "shop")
            leases.touch(Digest.of([number]), in: "shop")
            leases.end(previous, in: "shop")
            previous = next
            #expect(leases.touchedCount == 1)
            #expect(leases.isInUse(Digest.of([number])) && !leases.isInUse(Digest.of([number - 1])))
        }
    }
}

internal import ClusterModel
internal import OCI
internal import Testing

@testable import Cluster
@testable import Coordinator
@testable internal import Daemon
@testable import Execution

@Suite struct ResultTimeTests {
    @Test func `a step's new layers get its time, and other layers keep theirs`() throws {
        var old = LayerDescriptor(id: Digest.of([1]), bytes: 1)
        old.created = 5
        let blob = Descriptor(mediaType: MediaType.ociLayerGzip, digest: Digest.of([2]), size: 3)
        let image = LayerDescriptor(id: Digest.of([2]), bytes: 1, diffID: Digest.of([2]), blob: blob)
        let fresh = LayerDescriptor(id: Digest.of([3]), bytes: 1)
        let outputs = Executor.settingCreationTime([LayerChain([image, old, fresh]), nil, .scratch], at: 9)
        #expect(outputs[0]?.layers.map(\.created) == [nil, 5, 9])
        #expect(outputs[1] == nil && outputs[2] == .scratch)
        // The time is sent to other nodes with the layer.
        let message = PeerMessage.chain(outputs[0])
        #expect(try PeerMessage.chain(message) == outputs[0])
    }
}

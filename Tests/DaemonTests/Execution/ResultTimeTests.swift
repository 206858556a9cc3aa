internal import ClusterModel
internal import OCI
internal import Testing

@testable import Execution
@testable import Coordinator
@testable internal import Daemon
@testable import Cluster

@Suite struct ResultTimeTests {
    @Test func `layers that a step made have its time, and the others keep theirs`() throws {
        var old = LayerDescriptor(id: Digest.of([1]), bytes: 1)
        old.created = 5
        let blob = Descriptor(mediaType: MediaType.ociLayerGzip, digest: Digest.of([2]), size: 3)
        let image = LayerDescriptor(id: Digest.of([2]), bytes: 1, diffID: Digest.of([2]), blob: blob)
        let fresh = LayerDescriptor(id: Digest.of([3]), bytes: 1)
        let outputs = Executor.settingCreationTime([LayerChain([image, old, fresh]), nil, .scratch], at: 9)
        #expect(outputs[0]?.layers.map(\.created) == [nil, 5, 9])
        #expect(outputs[1] == nil && outputs[2] == .scratch)
        // It goes with the layer to other nodes.
        let message = PeerMessage.chain(outputs[0])
        #expect(try PeerMessage.chain(message) == outputs[0])
    }
}

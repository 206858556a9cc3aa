import ClusterModel
import OCI
import Scheduler
import Solver
import Testing

@Suite struct UploadAssignmentTests {
    private static let coordinator = PeerID(rawValue: 1)

    private func layer(_ number: UInt8, bytes: Int64 = 1, _ holders: UInt64...) -> UploadAssignment.Layer {
        UploadAssignment.Layer(id: Digest.of([number]), bytes: bytes, holders: holders.map(PeerID.init(rawValue:)))
    }

    @Test func `each layer is uploaded once, by the coordinator if it has it, else by the least loaded holder`() {
        let layers = [
            layer(1, 2, 1), layer(2, bytes: 100, 3, 2), layer(3, bytes: 10, 2, 3), layer(4, bytes: 10, 3, 2),
            layer(5, 3),
            layer(6),
        ]
        let shares = UploadAssignment.assign(of: layers, coordinator: Self.coordinator)
        #expect(shares[Self.coordinator] == [layers[0].id, layers[5].id])
        #expect(shares[PeerID(rawValue: 2)] == [layers[1].id])
        #expect(shares[PeerID(rawValue: 3)] == [layers[2].id, layers[3].id, layers[4].id])
    }
}

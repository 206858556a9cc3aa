import ClusterModel
import ContentStore
import Foundation
import OCI
import Synchronization
import Testing

@Suite struct LayerBlobIndexTests {
    @Test func `garbage collection does not fail a concurrent write`() throws {
        let path = NSTemporaryDirectory() + "peerbuild-index-" + UUID().uuidString
        defer { try? FileManager.default.removeItem(atPath: path) }
        let index = try LayerBlobIndex(directory: path)
        let layer = LayerDescriptor(id: .of([1]), bytes: 1)
        let isOver = Atomic(false)
        defer { isOver.store(true, ordering: .relaxed) }
        Thread.detachNewThread {
            while !isOver.load(ordering: .relaxed) { index.prune { _ in true } }
        }
        for _ in 0..<500 { try index.record(layer, forChainID: layer.id) }
        #expect(index.layer(forChainID: layer.id) == layer)
    }
}

internal import ClusterModel
import Glibc
internal import OCI
internal import Testing

@testable internal import Snapshots

@Suite struct InventoryTests {
    @Test func `the totals track added and removed layers without reading the disk`() throws {
        let store = try TestStore()
        let one = try store.layer("printf 12345 > a").layers[0]
        let two = try store.layer("printf 123 > b; touch -d @7 b").layers[0]
        #expect(store.snapshots.totals == (layers: 2, bytes: 8))
        // Move the directory away, so that listing it would fail.
        shell("mv \(store.root)/store/layers \(store.root)/aside")
        #expect(store.snapshots.totals == (layers: 2, bytes: 8))
        shell("mv \(store.root)/aside \(store.root)/store/layers")
        _ = try store.layer("printf 123 > b; touch -d @7 b")
        #expect(store.snapshots.totals == (layers: 2, bytes: 8))
        try store.snapshots.remove(one.id)
        #expect(store.snapshots.totals == (layers: 1, bytes: 3))
        try store.snapshots.remove(one.id)
        #expect(store.snapshots.totals == (layers: 1, bytes: 3))
        #expect(try store.snapshots.bytes(of: two.id) == 3)
    }

    @Test func `a reopened store lists its layers, and knows their sizes once they are set`() throws {
        let store = try TestStore()
        let one = try store.layer("printf 12345 > a").layers[0]
        let two = try store.layer("printf 123 > b").layers[0]
        let again = try SnapshotStore(root: store.root + "/store")
        #expect(again.totals == (layers: 2, bytes: 0))
        again.setSizes([(one.id, 5), (Digest.of([1]), 100)])
        #expect(again.totals == (layers: 2, bytes: 5))
        #expect(try again.recount() == [two.id])
        #expect(try again.bytes(of: two.id) == 3)
        #expect(again.totals == (layers: 2, bytes: 8))
    }

    @Test func `a recount detects layers that were changed by hand`() throws {
        let store = try TestStore()
        let one = try store.layer("printf 12345 > a").layers[0]
        let layers = store.root + "/store/layers"
        shell("mv \(layers)/\(one.id.hex) \(store.root)/aside")
        #expect(try store.snapshots.recount().isEmpty)
        #expect(store.snapshots.totals == (layers: 0, bytes: 0))
        shell("mv \(store.root)/aside \(layers)/\(one.id.hex)")
        #expect(try store.snapshots.recount() == [one.id])
        // A partly deleted layer is recreated.
        let fixed = try store.layer("printf 12345 > a; touch -d @7 a").layers[0]
        shell("rm \(layers)/\(fixed.id.hex)/manifest")
        #expect(try store.layer("printf 12345 > a; touch -d @7 a").layers[0] == fixed)
        #expect(store.snapshots.contains(fixed.id))
    }

    @Test func `the inventory lists a bounded number of layers, most recently used first and each once`() {
        var inventory = LayerInventory()
        let layers = (0..<3_000).map { Digest.of("\($0)".utf8) }
        inventory.found(Array(layers[..<10]))
        #expect(Set(inventory.recent()) == Set(layers[..<10]))
        for layer in layers[10...] { inventory.add(layer, bytes: 1) }
        for layer in [5, 6, 5] { inventory.touch(layers[layer]) }
        inventory.remove(layers[6])
        #expect(inventory.recent().prefix(3) == [layers[5], layers[2_999], layers[2_998]])
        #expect(inventory.recent().count <= 2 * LayerInventory.recentMax)
        #expect(inventory.count == 2_999 && inventory.bytes == 2_990)
    }
}

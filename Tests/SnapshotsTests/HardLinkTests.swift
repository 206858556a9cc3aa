internal import Archive
internal import ArchiveFixtures
internal import ClusterModel
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Hard links of other types than regular files, which buildkitd 0.32 keeps in its snapshots and layers.
@Suite struct HardLinkTests {
    private static let links = "mkdir d; ln -s d s; ln -P s t; mkfifo p; ln p q; mknod m c 1 3; ln m n"

    private func expectLinks(in chain: LayerChain, of store: TestStore) throws {
        let view = try store.snapshots.view(of: chain, chargedTo: nil)
        defer { view.release() }
        #expect(
            output("cd \(view.path); stat -c '%h %F' n q t") == "2 character special file\n2 fifo\n2 symbolic link\n")
        for layer in chain.layers { #expect(try store.inspector.verify(layer.id).isEmpty) }
    }

    @Test func `symbolic links, FIFOs and devices stay linked in transfers, archives and diffs`() async throws {
        let (store, peer) = (try TestStore(), try TestStore())
        let chain = try store.layer(Self.links)
        let layer = chain.layers[0].id
        try expectLinks(in: chain, of: store)
        _ = try await transfer(layer, from: store.snapshots, to: peer.puller)
        try expectLinks(in: chain, of: peer)
        #expect(try await peer.archives.importLayer(tar: Bytes(store.exported(layer))).id == layer)
        try expectLinks(in: store.trees.diff(lower: store.layer("mkdir d"), upper: chain), of: store)
    }

    @Test func `an archive's path leads through the second name of a lower symbolic link`() throws {
        let store = try TestStore()
        var layout = ArchiveLayout(over: try store.snapshots.tree(of: store.layer(Self.links)))
        try layout.add(TarEntry(name: Array("t/pipe".utf8), kind: .fifo), content: nil)
        #expect(try layout.finish().entries.map(\.displayPath) == ["/d", "/d/pipe"])
    }
}

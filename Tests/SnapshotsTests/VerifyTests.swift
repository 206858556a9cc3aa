internal import ClusterModel
internal import LayerTransfer
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

@Suite struct VerifyTests {
    @Test func `every kind of damage is reported, and repaired from a peer`() async throws {
        let (holder, store) = (try TestStore(), try TestStore())
        let chain = try holder.layer(
            """
            mkdir d; head -c 3000000 /dev/urandom > d/big; echo 1 > small; echo 2 > gone; ln -s x link; echo m > mode
            mknod null c 1 3; ln small hard
            """)
        let layer = chain.layers[0].id
        _ = try await transfer(layer, from: holder.snapshots, to: store.puller)
        #expect(try store.inspector.verify(layer).isEmpty)
        try store.damage(
            layer,
            """
            printf BAD | dd of=%d/big bs=1 seek=1500000 conv=notrunc status=none
            rm %gone; chmod 600 mode; echo more > surplus; mkdir d/other; rm link; ln -s y link
            """)
        let damages = try store.inspector.verify(layer)
        let found = Set(damages.map { "\(String(decoding: $0.path, as: UTF8.self)) \($0.kind)" })
        #expect(
            found.isSuperset(of: [
                "d/big content", "gone missing", "mode metadata", "surplus unexpected", "d/other unexpected",
                "link type",
            ]), "\(found)")
        #expect(!found.contains { $0.hasPrefix("small") || $0.hasPrefix("null") })
        try store.inspector.quarantineNow(layer)
        #expect(!store.snapshots.contains(layer))
        let tally = PullTally()
        try await store.puller.pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        expectSame(try store.dump(chain), try holder.dump(chain))
        #expect(try store.inspector.verify(layer).isEmpty)
        #expect(tally.values.content <= Int64(FastCDC.chunkBytesMax) + 2 && tally.values.resumed > 2_500_000)
    }

    @Test func `a damaged file quarantines every layer that lacks an intact copy`() throws {
        let store = try TestStore()
        let layers = [
            try store.layer("echo 1 > one; echo 2 > two").layers[0].id, try store.deduplicated("echo 1 > same"),
            try store.deduplicated("echo 2 > other"), try store.layer("echo 1 > own").layers[0].id,
        ]
        try store.damage(layers[0], "echo 3 > %one")
        var announced: Set<Digest> = []
        #expect(try Set(store.inspector.quarantineNow(layers[0]) { announced.insert($0) }) == Set(layers[...1]))
        #expect(announced == Set(layers[...1]) && layers.map(store.snapshots.contains) == [false, false, true, true])
        try store.snapshots.collectFiles()
        for layer in [layers[2], layers[3], try store.layer("echo 1 > again").layers[0].id] {
            #expect(try store.inspector.verify(layer).isEmpty)
        }
    }

    @Test func `a missing file that a later layer stores again still damages the earlier layer`() throws {
        let store = try TestStore()
        let earlier = try store.layer("echo 1 > one").layers[0].id
        try store.damage(earlier, "rm %one")
        let later = try store.layer("echo 1 > same; touch -d @7 same").layers[0].id
        #expect(try store.inspector.verify(earlier).map(\.kind) == [.missing])
        #expect(try store.inspector.quarantineNow(earlier) == [earlier])
        for layer in [later, try store.layer("echo 1 > one").layers[0].id] {
            #expect(try store.inspector.verify(layer).isEmpty)
        }
    }

    @Test(arguments: ["echo 2 > format", "rm salt"])
    func `layers of another format, or without the names of their files, are dropped once`(change: String) throws {
        let store = try TestStore()
        let layer = try store.layer("echo 1 > a").layers[0].id
        #expect(try SnapshotStore(root: store.root + "/store").droppedLayers == 0)
        shell("cd \(store.root)/store; \(change)")
        let again = try SnapshotStore(root: store.root + "/store")
        #expect(again.droppedLayers == 1 && !again.contains(layer) && store.storedFiles == 0)
        #expect(try SnapshotStore(root: store.root + "/store").droppedLayers == 0)
    }
}

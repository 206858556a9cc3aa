internal import ClusterModel
internal import LayerTransfer
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Verification and quarantine of layers in a running node.
@Suite struct LayerVerifierTests {
    private static let script = """
        mkdir -p d/e; echo small > d/small; ln d/small hard; ln -s d/small link; mkfifo fifo; : > empty
        head -c 9000000 /dev/urandom > large; head -c 5000 /dev/urandom > medium; setfattr -n user.a -v 1 medium
        truncate -s 4M sparse; echo data >> sparse; head -c 200000 /dev/zero > zeros
        """

    /// Returns a command that runs `change` and restores the time of `path`.
    private static func keepingTime(of path: String, _ change: String) -> String {
        "t=$(stat -c %y \(path)); \(change); touch -h -d \"$t\" \(path)"
    }

    private static func overwrite(_ file: String, at offset: Int) -> String {
        keepingTime(of: file, "printf WRONG | dd of=\(file) bs=1 seek=\(offset) conv=notrunc status=none")
    }

    private static let contentDamages = [
        overwrite("%large", at: 0), overwrite("%large", at: 8_999_000), overwrite("%medium", at: 4_000),
        overwrite("%d/small", at: 0), "truncate -s 5000000 %large", "rm %medium",
    ]

    private static let otherDamages = [
        keepingTime(of: "large", "truncate -s 5 large"), "rm medium",
        overwrite("%sparse", at: 1_000_000), overwrite("%zeros", at: 70_000), "chmod 600 medium", "chown 7 d/e",
        "touch -d 2001-01-01 medium", "setfattr -n user.a -v 2 medium", "setfattr -n trusted.overlay.opaque -v y d/e",
        keepingTime(of: "link", "ln -sf d/smalm link"), "cp -p hard x; mv x hard", "rm fifo; mkdir fifo", ": > extra",
        keepingTime(of: "d/e", ": > d/e/extra"), keepingTime(of: "empty", "echo >> empty"), "echo >> $layer/manifest",
    ]

    private func isCorrupt(_ body: () throws -> Void) -> Bool {
        do { try body() } catch SnapshotError.corruptLayer { return true } catch {}
        return false
    }

    @Test(arguments: contentDamages + otherDamages)
    func `damage is found with and without cached checksums`(damage: String) throws {
        let store = try TestStore()
        let layer = try store.layer(Self.script).layers[0].id
        try store.damage(layer, "true")
        let stores = [store.snapshots, try SnapshotStore(reading: store.snapshots.root)]
        try LayerVerifier(of: store.snapshots).verify(layer)
        try store.damage(layer, damage)
        for snapshots in stores {
            #expect(isCorrupt { try LayerVerifier(of: snapshots).verify(layer) })
            #expect(isCorrupt { try LayerVerifier(of: snapshots).verify(layer) { _ in } })
        }
    }

    @Test(arguments: contentDamages)
    func `a damaged layer is not packed`(damage: String) throws {
        let store = try TestStore()
        let layer = try store.layer(Self.script).layers[0].id
        try store.damage(layer, damage)
        #expect(isCorrupt { _ = try LayerArchives(of: store.snapshots).exportTar(layer) { _ in } })
    }

    @Test func `a ranged read returns the file's bytes and fails only where they are damaged`() throws {
        let store = try TestStore()
        let chain = try store.layer(Self.script)
        let (tree, verifier) = (try store.snapshots.tree(of: chain), LayerVerifier(of: store.snapshots))
        let (sparse, large) = (try #require(tree.lookup("sparse")), try #require(tree.lookup("large")))
        #expect(try verifier.read(sparse, range: (4 << 20) - 2..<(4 << 20) + 2) == [0, 0] + Array("da".utf8))
        #expect(try verifier.read(try #require(tree.lookup("hard")), range: 1..<5) == Array("mall".utf8))
        try store.damage(chain.layers[0].id, Self.overwrite("%large", at: 5_000_000))
        #expect(try verifier.read(large, range: 0..<1_000_000).count == 1_000_000)
        #expect(isCorrupt { _ = try verifier.read(large, range: 4_999_999..<5_000_001) })
    }

    @Test func `a layer that is in use is quarantined, and only its damaged chunk is fetched again`() async throws {
        let (holder, store) = (try TestStore(), try TestStore())
        let chain = try holder.layer(Self.script)
        let layer = chain.layers[0].id
        _ = try await transfer(layer, from: holder.snapshots, to: store.puller)
        try LayerVerifier(of: store.snapshots).verify(layer)
        try store.damage(layer, Self.overwrite("%large", at: 5_000_000))
        let work = try store.snapshots.prepare(over: chain, chargedTo: nil)
        try await store.inspector.quarantine(layer)
        store.snapshots.discard(work)
        #expect(!store.snapshots.contains(layer))
        #expect(store.snapshots.hasQuarantined(anyOf: [layer], since: 0))
        #expect(!store.snapshots.hasQuarantined(anyOf: [layer], since: store.snapshots.quarantineCount))
        let tally = PullTally()
        try await store.puller.pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        try LayerVerifier(of: store.snapshots).verify(layer)
        #expect(tally.values.content <= 2 * Int64(FastCDC.chunkBytesMax), "\(tally.values)")
    }
}

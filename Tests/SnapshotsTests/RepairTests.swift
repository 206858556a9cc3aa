internal import ClusterModel
internal import LayerTransfer
internal import OCI
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Repair of damage that chunk digests do not cover, such as data in holes, attributes and file types.
@Suite struct RepairTests {
    /// Damages a pulled layer, and expects it to be intact after quarantine and another pull.
    private func expectRepair(
        of script: String, damagedBy damage: String, naming expected: Set<String>
    ) async throws -> PullTally.Values {
        let (holder, store) = (try TestStore(), try TestStore())
        let chain = try holder.layer(script)
        let layer = chain.layers[0].id
        _ = try await transfer(layer, from: holder.snapshots, to: store.puller)
        #expect(try store.inspector.verify(layer).isEmpty)
        try store.damage(layer, damage)
        let damages = try store.inspector.verify(layer)
        let found = Set(damages.map { "\(String(decoding: $0.path, as: UTF8.self)) \($0.kind)" })
        #expect(found.isSuperset(of: expected), "\(found)")
        try store.inspector.quarantineNow(layer)
        try store.snapshots.collectFiles()
        #expect(!store.snapshots.contains(layer))
        #expect(output("ls \(store.root)/store/staging") == "")
        let tally = PullTally()
        try await store.puller.pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        let left = try store.inspector.verify(layer)
        #expect(left.isEmpty, "\(left)")
        expectSame(try store.dump(chain), try holder.dump(chain))
        return tally.values
    }

    private func write(_ text: String, to file: String, at offset: Int) -> String {
        """
        t=$(stat -c %y \(file)); printf \(text) | dd of=\(file) bs=1 seek=\(offset) conv=notrunc status=none
        touch -d "$t" \(file)
        """
    }

    private static let sparse = """
        truncate -s 4M sparse; head -c 1500000 /dev/urandom > data
        dd if=data of=sparse bs=64k seek=16 conv=notrunc status=none; rm data; head -c 1000000 /dev/urandom > big
        """

    @Test(arguments: [500_000, 3_900_000])
    func `a sparse file with data in a hole is recreated`(offset: Int) async throws {
        let values = try await expectRepair(
            of: Self.sparse, damagedBy: write("BAD", to: "%sparse", at: offset), naming: ["sparse content"])
        // The other file is kept.
        #expect(values.resumed == 1_000_000 && values.content >= 1_500_000, "\(values)")
    }

    @Test func `a sparse file that is damaged elsewhere keeps its other chunks`() async throws {
        let values = try await expectRepair(
            of: "\(Self.sparse); rm big", damagedBy: write("BAD", to: "%sparse", at: 2_000_000),
            naming: ["sparse content"])
        #expect(values.resumed > 900_000 && values.content <= 2 * Int64(FastCDC.chunkBytesMax), "\(values)")
    }

    @Test func `repair removes unexpected attributes and keeps the others`() async throws {
        let values = try await expectRepair(
            of: "mkdir d hidden; echo 1 > d/a; echo 2 > b; setfattr -n user.own -v 1 b d",
            damagedBy: """
                setfattr -n user.more -v 1 b d; setfattr -n user.own -v 2 b
                setfattr -n trusted.overlay.opaque -v y hidden
                """,
            naming: ["b metadata", "d metadata", "hidden metadata"])
        #expect(values.content == 0, "\(values)")
    }

    @Test func `repair fixes wrong file types, wrong hard links and unexpected entries`() async throws {
        _ = try await expectRepair(
            of: """
                mkdir e; echo 1 > e/inside; echo 2 > a; ln -s one link
                head -c 100000 /dev/urandom > one; head -c 100000 /dev/urandom > two
                """,
            damagedBy: """
                rm -r e; echo x > e; rm a; mkdir a; echo y > a/inside; rm link; mkdir link
                ln -f one two; echo more > extra
                """,
            naming: [
                "e content", "a type", "link type", "extra unexpected",
            ])
    }

    @Test func `a layer with a damaged manifest is pulled again in full`() async throws {
        let values = try await expectRepair(
            of: "head -c 100000 /dev/urandom > a; echo 2 > b",
            damagedBy: "echo x >> $layer/manifest; echo more > surplus; setfattr -n user.more -v 1 b",
            naming: [" manifest"])
        #expect(values.resumed == 0 && values.content == 100_002, "\(values)")
    }
}

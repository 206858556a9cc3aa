internal import ClusterModel
internal import LayerTransfer
internal import OCI
internal import Synchronization
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Delta transfers of layers that changed in many small places.
@Suite struct DeltaTests {
    private struct Versions {
        let holder: TestStore
        let puller: TestStore
        let old: LayerChain
        let new: LayerChain
    }

    /// Creates a 16 MB layer, and a version with 4 KiB changed every 400 KB, a file shifted by a few bytes, and a new
    /// file.
    private func versions(holderHasOld: Bool = false) async throws -> Versions {
        let (holder, puller) = (try TestStore(), try TestStore())
        let old = try holder.layer(
            """
            mkdir d; head -c 12000000 /dev/urandom > d/big; head -c 4000000 /dev/urandom > moved
            i=0; while [ $i -lt 20 ]; do head -c 20000 /dev/urandom > small$i; i=$((i + 1)); done
            """)
        _ = try await transfer(old.layers[0].id, from: holder.snapshots, to: puller.puller)
        let view = try holder.snapshots.view(of: old, chargedTo: nil)
        let new = try holder.layer(
            """
            cp -a \(view.path)/. .; i=0
            while [ $i -lt 30 ]; do
                head -c 4096 /dev/urandom | dd of=d/big bs=4096 seek=$((i * 97 + 11)) conv=notrunc status=none; i=$((i + 1))
            done
            { head -c 1000000 moved; echo more; tail -c +1000001 moved; } > t; mv t moved; head -c 50000 /dev/urandom > fresh
            i=0; while [ $i -lt 20 ]; do echo x | dd of=small$i bs=1 seek=9000 conv=notrunc status=none; i=$((i + 1)); done
            """)
        view.release()
        if !holderHasOld { try holder.snapshots.remove(old.layers[0].id) }
        return Versions(holder: holder, puller: puller, old: old, new: new)
    }

    @Test(arguments: [false, true])
    func `scattered small changes transfer little more than their own size`(holderHasOld: Bool) async throws {
        let versions = try await versions(holderHasOld: holderHasOld)
        let layer = versions.new.layers[0].id
        let tally = PullTally()
        try await versions.puller.puller.pull(
            layer, from: [memoryHolder(1, layer, versions.holder.snapshots)], observer: tally.observer, chargedTo: nil)
        expectSame(try versions.puller.dump(versions.new), try versions.holder.dump(versions.new))
        // 30 ranges of 4 KiB and 21 of a few bytes, each with a piece on either side, plus the new file.
        #expect(tally.values.content < 50_000 + 30 * 10_000 + 21 * 8_000, "\(tally.values)")
        #expect(tally.values.content + tally.values.deduplicated == 16_450_005, "\(tally.values)")
        #expect(tally.values.liars.isEmpty && tally.values.failed.isEmpty)
    }

    @Test(arguments: [false, true])
    func `a partial pull transfers only the changed pieces`(holderHasOld: Bool) async throws {
        let versions = try await versions(holderHasOld: holderHasOld)
        let whole = try versions.holder.snapshots.manifest(of: versions.new.layers[0].id)
        let footprint = try #require(
            try TreeFootprint(of: [ContentSelection(path: "/d", followsSymlinks: false)], in: [whole]))
        let part = try PartialLayer(of: whole, footprint)
        let tally = PullTally()
        try await versions.puller.puller.pull(
            part, from: [memoryHolder(1, whole.id, versions.holder.snapshots)], observer: tally.observer, chargedTo: nil
        )
        #expect(try versions.puller.inspector.verify(part.manifest.id).isEmpty)
        #expect(tally.values.content < 30 * 10_000, "\(tally.values)")
    }

    @Test(arguments: [false, true])
    func `damaged base files only cause their chunks to be transferred in full`(holderHasOld: Bool) async throws {
        let versions = try await versions(holderHasOld: holderHasOld)
        let layer = versions.new.layers[0].id
        // The lengths are unchanged, so pieces of the damaged data are either requested or fail to match.
        try versions.puller.damage(
            versions.old.layers[0].id,
            """
            dd if=/dev/urandom of=%d/big bs=1M seek=2 count=4 conv=notrunc status=none; truncate -s 100 %moved; rm %small3
            """)
        let tally = PullTally()
        try await versions.puller.puller.pull(
            layer, from: [memoryHolder(1, layer, versions.holder.snapshots)], observer: tally.observer, chargedTo: nil)
        expectSame(try versions.puller.dump(versions.new), try versions.holder.dump(versions.new))
        #expect(tally.values.liars.isEmpty)
    }

    /// The new release changes the library's name and one byte in every 64, so that no piece stays equal.
    @Test(arguments: ["", "a damaged patch", "a holder that knows no patches"])
    func `a new release of a binary transfers a fraction of its size, even if renamed`(fault: String) async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let old = try holder.layer(
            """
            mkdir v1.9; head -c 30000 /dev/urandom > LICENSE
            head -c 4500000 /dev/urandom | base64 -w0 > v1.9/libx-57aca189.so.6
            """)
        _ = try await transfer(old.layers[0].id, from: holder.snapshots, to: puller.puller)
        let view = try holder.snapshots.view(of: old, chargedTo: nil)
        defer { view.release() }
        let from = view.path
        let new = try holder.layer(
            "cp \(from)/LICENSE .; mkdir v1.10; tr A B < \(from)/v1.9/libx-57aca189.so.6 > v1.10/libx-0fe1b2d4.so.7")
        let packs = Counter()
        let layer = new.layers[0].id
        let tally = PullTally()
        let source = memoryHolder(1, layer, holder.snapshots) { message in
            // The first pack is the manifest.
            guard case .pack = try? TransferMessage(decoding: message), !fault.isEmpty,
                packs.value.add(1, ordering: .relaxed).newValue == 2
            else { return message }
            return fault == "a damaged patch" ? message.dropLast() + [message[message.count - 1] ^ 1] : nil
        }
        try await puller.puller.pull(layer, from: [source], observer: tally.observer, chargedTo: nil)
        expectSame(try puller.dump(new), try holder.dump(new))
        #expect(tally.values.liars.isEmpty)
        if fault.isEmpty { #expect(tally.values.wire < 1_500_000, "\(tally.values)") }
    }

    /// The new file is megabytes longer than the old one.
    @Test func `a binary that has grown throughout transfers a fraction of its size`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let old = try holder.layer("seq 9999 > LICENSE; head -c 4500000 /dev/urandom | base64 -w 500 > program")
        _ = try await transfer(old.layers[0].id, from: holder.snapshots, to: puller.puller)
        let view = try holder.snapshots.view(of: old, chargedTo: nil)
        defer { view.release() }
        let from = view.path
        let new = try holder.layer("cp \(from)/LICENSE .; sed \"s/^/$(printf %0500d 0)/\" \(from)/program > program")
        let (layer, tally) = (new.layers[0].id, PullTally())
        try await puller.puller.pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        expectSame(try puller.dump(new), try holder.dump(new))
        #expect(tally.values.wire < 600_000, "\(tally.values)")
    }

    @Test(arguments: ["outline", "pieces", "nothing"])
    func `a pull falls back to whole chunks if a holder sends wrong outlines or none`(
        what: String
    ) async throws {
        let versions = try await versions()
        let layer = versions.new.layers[0].id
        let tally = PullTally()
        // Tamper only while outlines are exchanged.
        let outlines = Counter()
        let holder = memoryHolder(1, layer, versions.holder.snapshots) { message in
            guard let decoded = try? TransferMessage(decoding: message) else { return message }
            switch decoded {
            case .outline(let request, var pieces):
                outlines.value.add(1, ordering: .relaxed)
                if what == "nothing" { return nil }
                guard what == "outline" else { return message }
                // Give the first piece the key of the second.
                pieces[0] = ChunkOutline.Piece(length: pieces[0].length, key: pieces[1].key)
                return TransferMessage.outline(request: request, pieces).encoded()
            case .pack(let pack)
            where what == "pieces" && pack.request == 0 && outlines.value.load(ordering: .relaxed) == 1:
                var message = message
                message[message.count - 1] ^= 1
                outlines.value.add(1, ordering: .relaxed)
                return message
            default: return message
            }
        }
        try await versions.puller.puller.pull(layer, from: [holder], observer: tally.observer, chargedTo: nil)
        expectSame(try versions.puller.dump(versions.new), try versions.holder.dump(versions.new))
        #expect(outlines.value.load(ordering: .relaxed) > 0)
        if what == "nothing" { #expect(tally.values.liars.isEmpty && tally.values.content > 1_000_000) }
    }
}

internal import ClusterModel
internal import Glibc
internal import OCI
internal import Synchronization
internal import Testing
internal import Transfer

@testable internal import LayerTransfer
@testable internal import Snapshots

/// Pulls from several holders, including failures.
@Suite struct PullTests {
    /// Creates 12 MB of incompressible files of all sizes.
    private func mixedLayer(_ store: TestStore) throws -> LayerChain {
        try store.layer(
            """
            mkdir many; i=0; while [ $i -lt 400 ]; do head -c $((i * 37)) /dev/urandom > many/$i; i=$((i + 1)); done
            head -c 9000000 /dev/urandom > big; cp big copy; head -c 100000 /dev/urandom > middle
            truncate -s 3M sparse; printf x | dd of=sparse bs=1 seek=2000000 conv=notrunc status=none
            """)
    }

    @Test func `several holders share the work`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let sent = (0..<3).map { _ in Counter() }
        let tally = PullTally()
        try await puller.puller.pull(
            layer, from: (0..<3).map { memoryHolder(UInt64($0), layer, holder.snapshots, sent: sent[$0]) },
            observer: tally.observer, chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        #expect(sent.allSatisfy { $0.value.load(ordering: .relaxed) > 500_000 })
        // Every holder contributed.
        #expect(tally.values.given.keys.sorted() == [0, 1, 2], "\(tally.values)")
        #expect(tally.values.given.allSatisfy { $0.value > 400_000 }, "\(tally.values)")
        #expect(tally.values.given.values.reduce(0, +) == tally.values.content)
        #expect(tally.values.deduplicated == 0 && tally.values.liars.isEmpty)
    }

    @Test func `concurrent pulls of two layers with the same file receive it once`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chains = try ["one", "two"].map { try holder.layer("seq 3000000 > \($0)") }
        let (tally, pulls, store) = (PullTally(), puller.puller, holder.snapshots)
        try await withThrowingTaskGroup(of: Void.self) { group in
            for layer in chains.map(\.layers[0].id) {
                group.addTask {
                    try await pulls.pull(
                        layer, from: [memoryHolder(1, layer, store)], observer: tally.observer, chargedTo: nil)
                }
            }
            try await group.waitForAll()
        }
        for chain in chains { expectSame(try puller.dump(chain), try holder.dump(chain)) }
        #expect(tally.values.deduplicated == chains[0].bytes, "\(tally.values)")
    }

    @Test(arguments: 0..<10)
    func `a pull interrupted at any point resumes after a restart`(tenth: Int) async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let whole = Int64(12_000_000)
        let sent = Counter()
        let (cut, rest) = (PullTally(), PullTally())
        await #expect(throws: PullFailure.self) {
            try await puller.puller.pull(
                layer,
                from: [
                    memoryHolder(1, layer, holder.snapshots, sent: sent) { message in
                        sent.value.load(ordering: .relaxed) > whole * Int64(tenth) / 10 ? nil : message
                    }
                ], observer: cut.observer, chargedTo: nil)
        }
        #expect(!puller.snapshots.contains(layer) && cut.values.liars.isEmpty)
        let again = try SnapshotStore(root: puller.root + "/store")
        try await LayerPuller(into: again).pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: rest.observer, chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        // Every complete pack was kept. As when a connection ends, the data in flight is lost: one open pack and the
        // window.
        #expect(rest.values.resumed == cut.values.content, "\(rest.values)")
        let pack = whole / 8 + Int64(FastCDC.chunkBytesMax)
        let lost = pack + Int64(MemoryStream.windowBytes + TransferMessage.payloadBytesMax)
        #expect(cut.values.content >= whole * Int64(tenth) / 10 - lost, "\(cut.values)")
        #expect(output("ls \(puller.root)/store/pulls") == "")
    }

    @Test func `a resumed pull detects a torn write`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let sent = Counter()
        try? await puller.puller.pull(
            layer,
            from: [
                memoryHolder(1, layer, holder.snapshots, sent: sent) {
                    sent.value.load(ordering: .relaxed) > 9_000_000 ? nil : $0
                }
            ], chargedTo: nil)
        let manifest = try holder.snapshots.manifest(of: layer)
        let names = ["big", "many/300", "many/301", "many/302"].map { manifest.lowerBound(of: Array($0.utf8)) }
        shell(
            """
            cd \(puller.root)/store/pulls/\(layer.hex)/0; printf TORN | dd of=\(names[0]) bs=1 seek=70000 conv=notrunc status=none
            truncate -s 5 \(names[1]); ln -sf /nowhere \(names[2]); echo long >> \(names[3])
            """)
        let tally = PullTally()
        let again = try SnapshotStore(root: puller.root + "/store")
        try await LayerPuller(into: again).pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        #expect(tally.values.resumed > 0)
    }

    @Test func `a holder that sends corrupt data is reported, and another sends its share`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let tally = PullTally()
        let liar = memoryHolder(1, layer, holder.snapshots) { message in
            guard message.count > 100_000 else { return message }
            var message = message
            message[message.count - 9] ^= 4
            return message
        }
        let honest = memoryHolder(2, layer, holder.snapshots)
        try await puller.puller.pull(layer, from: [liar, honest], observer: tally.observer, chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        #expect(tally.values.liars == [1])
    }

    @Test func `a holder that dies during a pull is replaced and not reported as corrupt`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let tally = PullTally()
        let sent = Counter()
        let dying = memoryHolder(1, layer, holder.snapshots, sent: sent) {
            sent.value.load(ordering: .relaxed) > 2_000_000 ? nil : $0
        }
        let spare = memoryHolder(2, layer, holder.snapshots, isKnown: false)
        try await puller.puller.pull(layer, from: [dying, spare], observer: tally.observer, chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        #expect(tally.values.liars.isEmpty && tally.values.failed == [1])
    }

    @Test func `a holder that stalls is replaced`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let tally = PullTally()
        let silent = LayerHolder(id: 1) { MemoryStream.pair().puller }
        try await puller.puller.pull(
            layer, from: [memoryHolder(2, layer, holder.snapshots), silent], observer: tally.observer, chargedTo: nil)
        #expect(puller.snapshots.contains(layer) && tally.values.liars.isEmpty)
        // If it is the only holder, the pull fails.
        let (other, alone) = (try TestStore(), PullTally())
        await #expect(throws: PullFailure.self) {
            try await other.puller.pull(layer, from: [silent], observer: alone.observer, chargedTo: nil)
        }
        #expect(alone.values.liars.isEmpty)
    }

    @Test func `chunks that other local layers have are not transferred`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let old = try mixedLayer(holder)
        _ = try await transfer(old.layers[0].id, from: holder.snapshots, to: puller.puller)
        let view = try holder.snapshots.view(of: old, chargedTo: nil)
        let source = view.path
        // Another layer with the same files and a few bytes changed, moved and added.
        let new = try holder.layer(
            """
            cp -a \(source)/. .; mv many other; printf NEW | dd of=big bs=1 seek=4000000 conv=notrunc status=none
            echo more >> other/7; echo fresh > fresh
            """)
        view.release()
        let tally = PullTally()
        try await puller.puller.pull(
            new.layers[0].id, from: [memoryHolder(1, new.layers[0].id, holder.snapshots)], observer: tally.observer,
            chargedTo: nil)
        expectSame(try puller.dump(new), try holder.dump(new))
        #expect(tally.values.content < 3 * Int64(FastCDC.chunkBytesMax), "\(tally.values)")
        #expect(tally.values.deduplicated > 11_000_000)
        // Damaged chunks of the old layer are not reused.
        let third = try TestStore()
        _ = try await transfer(old.layers[0].id, from: holder.snapshots, to: third.puller)
        try third.damage(old.layers[0].id, "dd if=/dev/urandom of=%big bs=1M count=8 conv=notrunc status=none")
        let damaged = PullTally()
        try await third.puller.pull(
            new.layers[0].id, from: [memoryHolder(1, new.layers[0].id, holder.snapshots)], observer: damaged.observer,
            chargedTo: nil)
        // The unchanged file shares the damage, which a verification of either layer finds.
        #expect(try third.inspector.verify(new.layers[0].id).map { display($0.path) } == ["/copy"])
        #expect(damaged.values.content > 6_000_000)
    }

    @Test func `a layer cannot be removed while it is served`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try mixedLayer(holder)
        let layer = chain.layers[0].id
        let refused = Counter()
        let serving = memoryHolder(1, layer, holder.snapshots) { message in
            do { try holder.snapshots.remove(layer) } catch { refused.value.add(1, ordering: .relaxed) }
            return message
        }
        try await puller.puller.pull(layer, from: [serving], chargedTo: nil)
        #expect(puller.snapshots.contains(layer))
        #expect(refused.value.load(ordering: .relaxed) > 10)
    }

    @Test func `a partial pull transfers only its part, which matches the whole layer`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try holder.layer(
            """
            mkdir -p a/b/wanted a/other; head -c 3000000 /dev/urandom > a/b/wanted/x; cp a/b/wanted/x a/0; echo y > a/b/wanted/y
            head -c 5000000 /dev/urandom > a/other/big; head -c 200000 /dev/urandom > 0; ln 0 a/b/wanted/link
            ln -s ../a/b way; ln -s /way/wanted way2; setfattr -n user.k -v v a/b; touch -d @1000000000 a/b
            """)
        let whole = try holder.snapshots.manifest(of: chain.layers[0].id)
        let selector = ContentSelection(path: "/way2", followsSymlinks: true)
        let footprint = try #require(try TreeFootprint(of: [selector], in: [whole]))
        let part = try PartialLayer(of: whole, footprint)
        #expect(!puller.snapshots.contains(part.manifest.id))
        let tally = PullTally()
        let holders = [memoryHolder(1, whole.id, holder.snapshots)]
        let requested = try await puller.puller.manifest(of: whole.id, from: holders)
        #expect(requested == whole)
        // The manifest is fetched once, and cached for the next partial pull.
        #expect(try await puller.puller.manifest(of: whole.id, from: []) == whole)
        #expect(!puller.snapshots.contains(whole.id))
        #expect(throws: SnapshotError.self) { try puller.snapshots.manifest(of: whole.id) }
        try await puller.puller.pull(part, from: holders, observer: tally.observer, chargedTo: nil)
        #expect(tally.values.content == 3_200_002, "\(tally.values)")
        #expect(part.leftOutBytes == 8_000_000)
        #expect(!puller.snapshots.contains(whole.id) && puller.snapshots.contains(part.manifest.id))
        #expect(try puller.inspector.verify(part.manifest.id).isEmpty)
        let partChain = LayerChain([try puller.snapshots.descriptor(of: part.manifest.id)])
        let listing = "find . -printf '%P %y %m %U %G %T@ %l\\n' | sort; sha256sum x y link"
        let (left, right) = (
            try holder.snapshots.view(of: chain, chargedTo: nil),
            try puller.snapshots.view(of: partChain, chargedTo: nil)
        )
        expectSame(
            output("cd \(left.path)/a/b/wanted && \(listing)"), output("cd \(right.path)/a/b/wanted && \(listing)"))
        #expect(output("cd \(right.path) && find . | sort | xargs") == "\(Self.partPaths)\n")
        left.release()
        right.release()
        // A later pull of the whole layer reuses the local part.
        let rest = PullTally()
        try await puller.puller.pull(whole.id, from: holders, observer: rest.observer, chargedTo: nil)
        expectSame(try puller.dump(chain), try holder.dump(chain))
        #expect(rest.values.content == 5_000_000 && rest.values.deduplicated == 3_200_002, "\(rest.values)")
    }

    private static let partPaths =
        ". ./0 ./a ./a/b ./a/b/wanted ./a/b/wanted/link ./a/b/wanted/x ./a/b/wanted/y ./way ./way2"

    @Test func `a 10 GB manifest and a zstd bomb are rejected without a large allocation`() async throws {
        let puller = try TestStore()
        // 1 GiB of zeros in 33 KB: one frame without a declared length, and one with it.
        shell("cd \(puller.root); truncate -s 1G zeros; zstd -q < zeros > silent; zstd -q zeros -o honest; rm zeros")
        func bomb(_ name: String) throws -> [TransferMessage] {
            let bytes = try #require(try readFile(puller.root + "/" + name))
            #expect(bytes.count < 100_000)
            let pack = TransferMessage.Pack(
                request: 0, coding: .zstd, plainBytes: 4 << 20, encodedBytes: bytes.count, bytes: bytes[...])
            return [.manifest(total: 4 << 20), .pack(pack)]
        }
        let cases = [
            ([TransferMessage.manifest(total: 10 << 30)], "a manifest of 10737418240 bytes"),
            (try bomb("silent"), "does not decompress to 4194304 bytes"),
            (try bomb("honest"), "does not decompress to 4194304 bytes"),
        ]
        let before = Self.peakKilobytes
        for (messages, reason) in cases {
            let tally = PullTally()
            let hostile = LayerHolder(id: 9) {
                let (near, far) = MemoryStream.pair()
                for message in messages { try await far.send(message.encoded()) }
                return near
            }
            let failure = await #expect(throws: PullFailure.self) {
                try await puller.puller.pull(Digest.of([1]), from: [hostile], observer: tally.observer, chargedTo: nil)
            }
            #expect(failure?.reason.contains(reason) == true, "\(failure?.reason ?? "")")
            #expect(tally.values.liars == [9])
        }
        #expect(Self.peakKilobytes - before < 100_000)
    }

    /// The peak memory use of this process.
    private static var peakKilobytes: Int {
        var usage = rusage()
        getrusage(__rusage_who_t(RUSAGE_SELF.rawValue), &usage)
        return usage.ru_maxrss
    }
}

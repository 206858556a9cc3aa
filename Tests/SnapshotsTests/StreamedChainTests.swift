internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Tasks
internal import Testing
internal import Transfer

@testable internal import Snapshots

/// Snapshots that are mounted before their layers have arrived.
@Suite(.timeLimit(.minutes(2)), .enabled(if: TestStore.hasMetacopy)) struct StreamedChainTests {
    /// A holder with two layers, and an empty store whose pull begins when `release` is fulfilled.
    private struct Fixture {
        let holder: TestStore
        let puller: TestStore
        let chain: LayerChain
        let release = Promise<Void>()
        let tally = PullTally()

        init() throws {
            (holder, puller) = (try TestStore(), try TestStore())
            let base = try holder.layer(
                """
                head -c 40000000 /dev/urandom > unread; mkdir d; cd d; seq 100000 > text; cp text twin; ln text link
                cp /bin/busybox .; echo gone > gone; echo old > replaced; : > empty
                truncate -s 3M sparse; printf x | dd of=sparse bs=1 seek=2000000 conv=notrunc status=none
                """)
            chain = try holder.layer(over: base, "rm d/gone; echo new > d/replaced")
        }

        /// Runs `body` on a snapshot, then lets the pull begin, and commits; `tamper` belongs to the first of two holders.
        func commit(
            tamper: @escaping @Sendable ([UInt8]) -> [UInt8]? = { $0 },
            _ body: @escaping @Sendable (String) throws -> Void
        ) async throws -> LayerDescriptor? {
            let sources: StreamedChain.Sources = (
                { [memoryHolder(1, $0, holder.snapshots, tamper: tamper), memoryHolder(2, $0, holder.snapshots)] },
                { _ in tally.observer }
            )
            let manifests = try chain.layers.map { try holder.snapshots.manifest(of: $0.id) }
            let stream = try #require(try StreamedChain(manifests, in: puller.snapshots, from: sources))
            return try await stream.run {
                try await BlockingThread.run {
                    let work = try puller.snapshots.prepare(over: chain, from: stream)
                    try body(work.path)
                    release.fulfil(())
                    return try puller.snapshots.commit(work)
                }
            } pull: {
                try await release.value
                for layer in chain.layers {
                    _ = try await transfer(layer.id, from: holder.snapshots, to: puller.puller)
                }
            }
        }

        /// Expects the same output of `describe` as for the holder's snapshot.
        func compare(
            tamper: @escaping @Sendable ([UInt8]) -> [UInt8]? = { $0 },
            _ describe: @escaping @Sendable (String) -> String
        ) async throws {
            let (work, streamed) = (try holder.snapshots.prepare(over: chain), Promise<String>())
            defer { holder.snapshots.discard(work) }
            _ = try await commit(tamper: tamper) { streamed.fulfil(describe($0)) }
            expectSame(try await streamed.value, describe(work.path))
        }

        /// Waits until the reads have used their eighth of the layers.
        func waitForBudget() async throws {
            while tally.values.content < chain.bytes / 8 { try await Task.sleep(for: .milliseconds(10)) }
        }
    }

    @Test func `files are read and run before the pull begins, with one device and small inode numbers`() async throws {
        let fixture = try Fixture()
        try await fixture.compare { path in
            treeDump(path + "/d")
                + output(
                    """
                    cd \(path); ls -a; d/busybox echo ran; find . -printf '%D\\n' | sort -u | wc -l
                    find . -printf '%i\\n' | sort -u | awk '$1 < 2^32' | wc -l; ls .wh. 2>&1
                    """)
        }
        #expect((2_000_000..<4_000_000).contains(fixture.tally.values.content), "\(fixture.tally.values)")
        #expect(try MountTable.mounts(below: fixture.puller.root).isEmpty)
        #expect(!fixture.chain.layers.contains { fixture.puller.snapshots.isPinned($0.id) })
    }

    @Test func `changes to files that have not arrived give the same layer`() async throws {
        let fixture = try Fixture()
        let script =
            "mv d/text moved; chmod 600 d/twin; echo more >> d/replaced; cp d/sparse copy; touch -d @1 copy d d/replaced"
        let layer = try #require(try await fixture.commit { shell("cd \($0); \(script)") })
        let expected = try fixture.holder.layer(over: fixture.chain, script)
        #expect(layer.id == expected.layers.last?.id)
        expectSame(try fixture.puller.dump(expected), try fixture.holder.dump(expected))
    }

    @Test(arguments: [false, true])
    func `reads continue at another holder`(isCorrupt: Bool) async throws {
        let fixture = try Fixture()
        try await fixture.compare { message in
            guard message.count > 1_000 else { return message }
            var message = message
            message[message.count - 9] ^= 4
            return isCorrupt ? message : nil
        } _: {
            output("head -c 2000000 \($0)/unread | tail -c 1000000 | sha256sum")
        }
        #expect(fixture.tally.values.failed == [1] && fixture.tally.values.liars == (isCorrupt ? [1] : []))
    }

    @Test func `a reader of everything waits for the pull after an eighth`() async throws {
        let fixture = try Fixture()
        async let _: Bool = { fixture.release.fulfil(try await fixture.waitForBudget()) }()
        try await fixture.compare { treeDump($0) }
        #expect(fixture.tally.values.content < fixture.chain.bytes / 7)
    }

    @Test func `the layers of failed work arrive, so that they can be verified`() async throws {
        let fixture = try Fixture()
        await #expect(throws: StreamReset.self) {
            try await fixture.commit { _ in
                fixture.release.fulfil(())
                throw StreamReset()
            }
        }
        #expect(fixture.chain.layers.allSatisfy { fixture.puller.snapshots.contains($0.id) })
    }

    @Test func `a failed pull releases a waiting reader, and leaves no layer`() async throws {
        let fixture = try Fixture()
        async let _: Bool = {
            try await fixture.waitForBudget()
            return fixture.release.fail(StreamReset())
        }()
        await #expect(throws: StreamReset.self) {
            try await fixture.commit { _ = output("cat \($0)/unread 2>&1 > \($0)/partial") }
        }
        try fixture.puller.snapshots.trim()
        #expect(output("cd \(fixture.puller.snapshots.root); find layers work lower/* -mindepth 1") == "")
    }
}

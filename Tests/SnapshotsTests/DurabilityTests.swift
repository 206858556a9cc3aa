internal import ClusterModel
internal import Glibc
internal import OCI
internal import Testing
internal import Transfer

@testable internal import LayerTransfer
@testable internal import Snapshots

/// Large pulled layers, which are used before they are synced.
@Suite struct DurabilityTests {
    private func pulled(files: Int) async throws -> (holder: TestStore, puller: TestStore, layer: Digest) {
        let (holder, puller) = (try TestStore(), try TestStore())
        let chain = try holder.layer(
            "for i in $(seq \(files)); do echo $i > f$i; done; head -c 300000 /dev/urandom > big")
        let layer = chain.layers[0].id
        try await puller.puller.pull(layer, from: [memoryHolder(1, layer, holder.snapshots)], chargedTo: nil)
        try await becomesDurable(puller.snapshots)
        return (holder, puller, layer)
    }

    private func becomesDurable(_ store: SnapshotStore) async throws {
        let deadline = ContinuousClock.now + .seconds(30)
        while try !store.unsyncedLayers().isEmpty {
            try #require(ContinuousClock.now < deadline, "a layer was not written back")
            try await Task.sleep(for: .milliseconds(5))
        }
    }

    private func mark(_ layer: Digest, in store: TestStore, _ boot: String) -> String {
        let path = store.snapshots.directory(of: layer).path + "/unsynced"
        shell("\(boot) > \(path)")
        return path
    }

    @Test func `without a reboot, an unsynced layer is synced but not verified again`() async throws {
        let (_, puller, layer) = try await pulled(files: 40)
        _ = mark(layer, in: puller, "cat /proc/sys/kernel/random/boot_id")
        // Verification would detect this change.
        try puller.damage(layer, "echo other > %f7")
        let again = try SnapshotStore(root: puller.root + "/store")
        #expect(again.contains(layer))
        try await becomesDurable(again)
        #expect(again.contains(layer))
    }

    @Test func `after a power failure, an intact layer is kept and a torn one is pulled again`() async throws {
        let (holder, puller, layer) = try await pulled(files: 40)
        _ = mark(layer, in: puller, "echo another-boot")
        let whole = try SnapshotStore(root: puller.root + "/store")
        #expect(whole.contains(layer))
        try await becomesDurable(whole)
        _ = mark(layer, in: puller, "echo another-boot")
        try puller.damage(layer, ": > %f7; truncate -s 100000 %big; rm %f9")
        let torn = try SnapshotStore(root: puller.root + "/store")
        #expect(!torn.contains(layer))
        let tally = PullTally()
        try await LayerPuller(into: torn).pull(
            layer, from: [memoryHolder(1, layer, holder.snapshots)], observer: tally.observer, chargedTo: nil)
        #expect(try LayerInspector(of: torn).verify(layer).isEmpty)
        #expect(tally.values.resumed > 0 && tally.values.content > 0, "\(tally.values)")
        try await becomesDurable(torn)
    }

    @Test func `a large layer is marked before it is published, and a small layer needs no marker`() async throws {
        let (holder, puller) = (try TestStore(), try TestStore())
        for (files, isMarked) in [(40, true), (3, false)] {
            let chain = try holder.layer("for i in $(seq \(files)); do echo $i > f$i; done")
            let layer = chain.layers[0].id
            let manifest = try holder.snapshots.manifest(of: layer)
            let directory = puller.snapshots.partialPulls.path(of: layer)
            let target = try PulledLayer(manifest, in: puller.snapshots, chargedTo: nil)
            try target.mark()
            #expect((access(directory + "/layer/unsynced", F_OK) == 0) == isMarked)
        }
    }
}

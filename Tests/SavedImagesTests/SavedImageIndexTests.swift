import ClusterModel
import ContentStore
import Foundation
import ImageCatalog
import Interfaces
import Logging
import OCI
import Synchronization
import Tasks
import Testing
import Wire

@testable import Cluster
@testable import ClusterCache
@testable import Daemon
@testable import NodeFixtures
@testable import SavedImages

/// The replication of the index of saved images, and of their blobs.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct SavedImageIndexTests {
    private static func repairSoon(_ settings: inout NodeConfiguration) {
        settings.savedImages.repairDelay = .milliseconds(100)
    }

    /// Stores an image's blobs at a node; the first is its manifest.
    private static func image(_ texts: String..., tag: String = "1", at node: Node) throws -> SavedImage {
        let blobs = try texts.map { text in
            let digest = try node.stores.blobs.put(Array(text.utf8))
            return Descriptor(mediaType: MediaType.ociManifest, digest: digest, size: Int64(text.utf8.count))
        }
        return SavedImage(
            scope: .root, repository: "app", tag: tag, root: blobs[0], blobs: blobs, build: "b", isSecret: false,
            created: 0, expires: 0)
    }

    private static func found(at node: Node) async throws -> SavedImage? {
        try await node.savedImages.image(in: "app", tagged: "1", for: .root)
    }

    private static func holds(_ image: SavedImage, _ node: Node) -> Bool {
        image.blobs.allSatisfy { node.stores.blobs.isPinned($0.digest) && node.stores.blobs.contains($0.digest) }
    }

    @Test func `a save that is not confirmed leaves the tag as it is`() async throws {
        try await TestCluster.with(1) { cluster in
            let node: Node = cluster.nodes[0]
            let current: SavedImage = try Self.image("current", at: node)
            let late: SavedImage = try Self.image("late", at: node)
            _ = try await node.savedImages.save([current])
            await #expect(throws: BuildError.self) {
                try await node.savedImages.save([late]) { throw BuildError("the client has gone") }
            }
            #expect(try await Self.found(at: node)?.root == current.root)
        }
    }

    @Test func `saves and removals are seen everywhere at once, and two nodes pin the blobs`() async throws {
        try await TestCluster.with(3) { cluster in
            let first = cluster.nodes[0]
            var holders: Set<[PeerID]> = []
            for manifest in ["one", "two"] {
                let image = try Self.image(manifest, "layer", at: first)
                #expect(try await first.savedImages.save([image]).isEmpty)
                for node in cluster.nodes {
                    let found = try #require(try await Self.found(at: node))
                    #expect(found.root == image.root)
                    holders.insert(found.holders)
                }
                #expect(cluster.nodes.count { Self.holds(image, $0) } == 2)
            }
            #expect(holders.count == 1)
            let layer = Digest.of("layer".utf8)
            #expect(try !first.stores.blobs.evict(layer))
            try await cluster.nodes[1].savedImages.remove(cluster.nodes[1].savedImages.images(below: .root))
            for node in cluster.nodes {
                #expect(await node.savedImages.images(below: .root).isEmpty)
                #expect(!node.stores.blobs.isPinned(layer))
            }
        }
    }

    @Test func `a cancelled save sets no tag`() async throws {
        try await TestCluster.with(1) { cluster in
            let node = cluster.nodes[0]
            let image = try Self.image("manifest", at: node)
            await withTaskGroup(of: Void.self) { group in
                group.cancelAll()
                group.addTask { _ = try? await node.savedImages.save([image]) }
            }
            #expect(try await Self.found(at: node) == nil)
            _ = try await node.savedImages.save([image])
            #expect(try await Self.found(at: node)?.root == image.root)
        }
    }

    @Test func `a lost blob and a lost holder are replaced`() async throws {
        try await TestCluster.with(3, change: Self.repairSoon) { cluster in
            let first = cluster.nodes[0]
            let image = try Self.image("manifest", "layer", at: first)
            _ = try await first.savedImages.save([image])
            try first.stores.blobs.delete(image.blobs[1].digest)
            try await TestCluster.wait("the blob is back") { Self.holds(image, first) }
            await first.stop(leaving: true)
            let rest = cluster.nodes.dropFirst()
            try await TestCluster.wait("the others hold it") {
                try await Self.found(at: cluster.nodes[1])?.holders.sorted() == rest.map(\.selfID).sorted()
            }
            #expect(rest.allSatisfy { Self.holds(image, $0) })
        }
    }

    @Test func `a new node answers only when it has the index`() async throws {
        try await TestCluster.with(1) { cluster in
            let first = cluster.nodes[0]
            let image = try Self.image("manifest", at: first)
            _ = try await first.savedImages.save([image])
            var settings = first.settings
            (settings.name, settings.root) = ("new", cluster.root + "/new")
            (settings.cluster.join, settings.process.randomSeed) = ([first.peerAddress], 1)
            let node = try await Node(settings, logger: first.logger)
            let running = Task { try await node.run() }
            #expect(try await Self.found(at: node)?.root == image.root)
            running.cancel()
            _ = await running.result
            await node.stop(leaving: false)
        }
    }

    @Test func `a save returns only when a majority of the witnesses has it`() async throws {
        try await TestCluster.with(2) { cluster in
            let (near, far) = (cluster.nodes[0], cluster.nodes[1])
            let refusals = Atomic(0)
            for node in cluster.nodes { _ = try await Self.found(at: node) }
            await far.interceptPeerCalls { [server = far.server] service, peer, stream in
                let isMaps = [PeerService.replicatedMaps.name, PeerService.mapWrites.name].contains(service)
                if isMaps, refusals.add(1, ordering: .relaxed).newValue <= 12 {
                    return stream.reset()
                }
                await server.serve(service, from: peer, stream)
            }
            #expect(try await near.savedImages.save([try Self.image("manifest", at: near)]) == [])
            #expect(far.savedImages.usage.images == 1)
        }
    }

    /// Drains a node, and returns the last update.
    private static func drain(_ node: Node) async throws -> DrainProgress? {
        let last = Mutex<DrainProgress?>(nil)
        try await node.drain(node: node.settings.name, within: nil) { update in last.withLock { $0 = update } }
        return last.withLock { $0 }
    }

    @Test func `an image survives the drain of both holders, and the last node reports it`() async throws {
        try await TestCluster.with(3) { cluster in
            let image = try Self.image("manifest", "layer", at: cluster.nodes[0])
            _ = try await cluster.nodes[0].savedImages.save([image])
            // Swift 6.3 confuses a closure in the loop's header with one in a macro before it.
            let holders = cluster.nodes.filter { Self.holds(image, $0) }
            let others = cluster.nodes.filter { !Self.holds(image, $0) }
            try #require(holders.count == 2 && others.count == 1)
            for (drained, node) in (holders + others).enumerated() {
                try await TestCluster.wait("it knows the drained nodes") {
                    node.cluster.peersInService.count == 2 - drained
                }
                let update = try #require(await Self.drain(node))
                #expect((update.state == .complete) == (drained < 2), "\(update.text)")
                #expect(update.text.contains("1 saved image without a replica") == (drained == 2))
            }
            #expect(Self.holds(image, others[0]))
        }
    }

    @Test func `a full quota and a missing blob refuse the save, and expiry frees the quota`() async throws {
        let small = { (settings: inout NodeConfiguration) in
            Self.repairSoon(&settings)
            (settings.savedImages.quota, settings.savedImages.ttl) = (10, .seconds(3))
        }
        try await TestCluster.with(1, change: small) { cluster in
            let node = cluster.nodes[0]
            let (first, second) = (try Self.image("first", at: node), try Self.image("second", tag: "2", at: node))
            #expect(try await node.savedImages.save([first]).isEmpty)
            let error = await #expect(throws: BuildError.self) { try await node.savedImages.save([second]) }
            #expect(error?.description.contains("--saved-image-quota") == true)
            try await TestCluster.wait("it has expired") { !node.stores.blobs.isPinned(first.root.digest) }
            #expect(try await Self.found(at: node) == nil)
            _ = try await node.savedImages.save([second])

            let missing = try Self.image("x", at: node)
            try node.stores.blobs.delete(missing.root.digest)
            await #expect(throws: BuildError.self) { try await node.savedImages.save([missing]) }
            #expect(try await Self.found(at: node) == nil)
        }
    }

    @Test func `an image that the quota evicts is recorded`() async throws {
        let small = { (settings: inout NodeConfiguration) in settings.savedImages.quota = 10 }
        try await TestCluster.with(1, change: small) { cluster in
            let node = cluster.nodes[0]
            var (old, new) = (try Self.image("first", at: node), try Self.image("second", at: node))
            (old.expires, old.holders, new.client) = (UnixTime.seconds + 600, [node.selfID], "ci")
            await node.savedImages.store.index.update { [$0.entry(saving: old, by: node.selfID, atMilliseconds: 0)] }
            _ = try await node.savedImages.save([new])
            let records = cluster.logs.flatMap { $0.fields(of: "audit") }.filter { $0["outcome"] == "removing" }
            #expect(records.map { $0["target"] } == [old.auditText])
        }
    }

    @Test func `a use renews an image at all nodes, and the quota counts all their disks`() async throws {
        try await TestCluster.with(3) { cluster in
            let (node, reader) = (cluster.nodes[0], cluster.nodes[2])
            var image = try Self.image("manifest", at: node)
            (image.expires, image.holders) = (UnixTime.seconds + 600, [node.selfID])
            try await node.savedImages.store.index.publish([SavedImageEntry(image, stamp: 1, writer: node.selfID)])
            await reader.savedImages.renew(try #require(try await Self.found(at: reader)))
            for other in cluster.nodes {
                #expect(try #require(try await Self.found(at: other)).expires > UnixTime.seconds + 6 * 86_400)
            }
            #expect(abs(node.savedImages.quota - node.status.disk.capacity * 3 / 8) < 1 << 20)
        }
    }

    @Test func `one node records the expiry of a tag`() async throws {
        let brief = { (settings: inout NodeConfiguration) in
            Self.repairSoon(&settings)
            settings.savedImages.ttl = .seconds(2)
        }
        try await TestCluster.with(2, change: brief) { cluster in
            var image = try Self.image("manifest", at: cluster.nodes[0])
            image.client = "ci"
            _ = try await cluster.nodes[0].savedImages.save([image])
            try await TestCluster.wait("all have deleted it") { [root = image.root.digest] in
                cluster.nodes.allSatisfy { !$0.stores.blobs.isPinned(root) }
            }
            let records = cluster.logs.flatMap { $0.fields(of: "audit") }.filter { $0["method"] == "expiry" }
            #expect(records.map { $0["target"] } == [image.auditText] && records.first?["identity"] == "ci")
        }
    }

    @Test func `an image whose only copy of a blob is corrupt is not saved`() async throws {
        try await TestCluster.with(2) { cluster in
            let node = cluster.nodes[0]
            let image = try Self.image("manifest", "layer", at: node)
            try Data("LAYER".utf8).write(to: URL(fileURLWithPath: node.stores.blobs.path(of: image.blobs[1].digest)))
            await #expect(throws: BuildError.self) { try await node.savedImages.save([image]) }
            #expect(try await Self.found(at: node) == nil)
        }
    }

    @Test func `a stored entry keeps its format, and its blobs are pinned after a restart`() async throws {
        try await TestCluster.with(1) { cluster in
            let (node, root) = (cluster.nodes[0], cluster.root)
            let blobs = try ContentStore(root: root + "/blobs")
            // Stamp 7, writer 1, and an access mark: the fields keep their numbers, because they are on disk.
            let digest = Digest.of("manifest".utf8)
            let blob: [UInt8] = [0x0A, 1, 0x6D, 0x12, 32] + digest.bytes + [0x18, 8]
            let holder = withUnsafeBytes(of: node.selfID.rawValue.littleEndian) { Array($0) }
            let fields: [[UInt8]] = [
                [0x12, 3], Array("app".utf8), [0x1A, 1, 0x31], [0x22, 32], digest.bytes, [0x2A, UInt8(blob.count)],
                blob,
                [0x48, 0x80, 0x80, 0x80, 0x80, 0x80, 0x01], [0x52, 8], holder, [0x58, 7],
                [0x61, 1, 0, 0, 0, 0, 0, 0, 0], [0xF8, 0x01, 1],
            ]
            func open() throws -> SavedImageStore {
                try SavedImageStore(
                    maps: node.separateMaps(in: root), selfID: node.selfID, blobs: blobs, logger: node.logger)
            }
            let entry = try SavedImageEntry(decoding: Array(fields.joined()))
            let index = try open().index
            await index.update { _ in [entry] }
            try await index.persist()

            blobs.setPinned([])
            let entries = try open().table.entries
            #expect(entries.map { "\($0.image.repository):\($0.image.tag ?? "") \($0.stamp)" } == ["app:1 7"])
            #expect(entries.map(\.image.isSecret) == [false])
            #expect(blobs.isPinned(digest))
        }
    }
}

import Archive
import ClusterModel
import ContentStore
import Foundation
import Interfaces
import OCI
import Snapshots
import Synchronization
import Tasks
import Testing
import Transfer

@testable import ImageSource

@Suite(.timeLimit(.minutes(2))) struct LayerPullTests {
    private typealias Sender = @Sendable ([UInt8]) async throws -> Void

    private struct Blobs: BlobProvider {
        let name = "blobs"
        let layerAnnotations: [String: String] = [:]
        let send: @Sendable (Descriptor, Sender) async throws -> Void

        func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] { throw Broken() }

        func read(_ descriptor: Descriptor, _ piece: @escaping Sender) async throws {
            try await send(descriptor, piece)
        }
    }

    private struct Broken: Error {}

    private static func entry(_ name: String, _ kind: TarEntry.Kind, link: String = "", size: Int64 = 0) -> [UInt8] {
        var entry = TarEntry(name: Array(name.utf8), kind: kind)
        (entry.mode, entry.linkName, entry.size) = (0o755, Array(link.utf8), size)
        return TarWriter.header(entry)
    }

    /// Returns an archive with one file, which repeats its name until it is too large to be kept in memory.
    private static func archive(_ file: String, after others: [UInt8] = []) -> [UInt8] {
        let content = Array(String(repeating: file, count: 1_100_000 / file.utf8.count).utf8)
        let size = Int64(content.count)
        return others + entry(file, .file, size: size) + content + TarWriter.padding(size) + TarWriter.endMark
    }

    private static func layer(_ archive: [UInt8]) -> (Descriptor, Digest) {
        let digest = Digest.of(archive)
        return (Descriptor(mediaType: MediaType.ociLayerGzip, digest: digest, size: Int64(archive.count)), digest)
    }

    private static func stagedPaths(of node: ImageFixture) -> [String] {
        let staging = node.snapshots.root + "/staging"
        func names(_ path: String) -> [String] { (try? FileManager.default.contentsOfDirectory(atPath: path)) ?? [] }
        return names(staging).flatMap { name in [name] + names("\(staging)/\(name)").map { "\(name)/\($0)" } }
    }

    /// Sends all but the last byte, and keeps the download alive until the node has unpacked `count` files.
    private static func sendStart(
        of archive: [UInt8], to piece: Sender, until node: ImageFixture, hasFiles count: Int
    ) async throws {
        try await piece(Array(archive.dropLast()))
        while stagedPaths(of: node).count(where: { $0.contains("/") }) < count {
            try await piece([])
            try await Task.sleep(for: .milliseconds(2))
        }
    }

    @Test func `layers are unpacked together while they arrive, and equal those that are pulled singly`() async throws {
        let archives = [
            Self.archive("usr/a", after: Self.entry("usr", .directory) + Self.entry("lib", .symlink, link: "usr")),
            Self.archive("lib/b"), Self.archive("c", after: Self.entry("lib/h", .hardlink, link: "lib/b")),
        ]
        let wanted = archives.map(Self.layer)
        let bytes = Dictionary(uniqueKeysWithValues: archives.map { (Digest.of($0), $0) })
        try await ImageFixture.with { node in
            let waiting = Mutex(0)
            let slow = Blobs { blob, piece in
                let archive = bytes[blob.digest] ?? []
                try await Self.sendStart(of: archive, to: piece, until: node, hasFiles: 3)
                #expect(try node.snapshots.list().isEmpty)
                waiting.withLock { $0 += 1 }
                while waiting.withLock({ $0 }) < 3 { try await Task.sleep(for: .milliseconds(2)) }
                try await piece(Array(archive.suffix(1)))
            }
            let chain = try await node.loader.layers(wanted, from: slow, progress: { _ in })
            #expect(waiting.withLock { $0 } == 3)
            #expect(Self.stagedPaths(of: node).isEmpty)
            let top = try node.snapshots.manifest(of: #require(chain.layers.last).id)
            #expect(top.entry(at: Array("usr/h".utf8)) != nil)
            try await ImageFixture.with { other in
                let fast = Blobs { blob, piece in try await piece(bytes[blob.digest] ?? []) }
                for count in 1...wanted.count {
                    let part = try await other.loader.layers(Array(wanted[..<count]), from: fast, progress: { _ in })
                    #expect(part.layers == Array(chain.layers[..<count]))
                }
            }
        }
    }

    @Test(arguments: [false, true])
    func `files from a download with the wrong digest are never used`(claimsForgedDiffID: Bool) async throws {
        let (real, forged) = (Self.archive("real"), Self.archive("forged"))
        let (blob, diffID) = (Self.layer(real).0, Digest.of(claimsForgedDiffID ? forged : real))
        try await ImageFixture.with { node in
            let attempts = Mutex(0)
            let mirror = Blobs { _, piece in
                attempts.withLock { $0 += 1 }
                guard attempts.withLock({ $0 }) == 1 else { return try await piece(real) }
                try await Self.sendStart(of: forged, to: piece, until: node, hasFiles: 1)
                try await piece(Array(forged.suffix(1)))
            }
            let loader = node.loader
            let chain = try? await loader.layers(
                [(blob, diffID)], from: mirror,
                blobFetcher: { (try? await loader.receive($0, from: mirror, progress: { _ in })) != nil },
                progress: { _ in })
            #expect(attempts.withLock { $0 } == 2)
            #expect((chain == nil) == claimsForgedDiffID)
            #expect(loader.index.proofs.contains(.diffID(diffID, of: blob.digest)) == !claimsForgedDiffID)
            let names = try node.snapshots.list().flatMap {
                try node.snapshots.manifest(of: $0).entries.map(\.displayPath)
            }
            #expect(names == (claimsForgedDiffID ? [] : ["/real"]))
            #expect(Self.stagedPaths(of: node).isEmpty)
        }
    }

    @Test func `a failed download ends the pull with its error and leaves no files`() async throws {
        let (lower, upper) = (Self.archive("lower"), Self.archive("upper"))
        try await ImageFixture.with { node in
            let blobs = Blobs { blob, piece in
                guard blob.digest == Digest.of(lower) else { return try await piece(upper) }
                try await Self.sendStart(of: lower, to: piece, until: node, hasFiles: 2)
                throw Broken()
            }
            await #expect(throws: Broken.self) {
                try await node.loader.layers([lower, upper].map(Self.layer), from: blobs, progress: { _ in })
            }
            let stored = try node.snapshots.list()
            #expect(stored.isEmpty)
            #expect(Self.stagedPaths(of: node).isEmpty)
        }
    }

    @Test func `concurrent pulls unpack a common layer once`() async throws {
        let (common, count) = (Self.archive("common"), 8)
        let archives = [common] + (0..<count).map { Self.archive("own\($0)") }
        let bytes = Dictionary(uniqueKeysWithValues: archives.map { (Digest.of($0), $0) })
        try await ImageFixture.with { node in
            let reads = Mutex(0)
            let unpacked = Mutex(0)
            let blobs = Blobs { blob, piece in
                reads.withLock { $0 += 1 }
                while reads.withLock({ $0 }) < 2 * count { try await Task.sleep(for: .milliseconds(2)) }
                try await piece(bytes[blob.digest] ?? [])
            }
            var patched = node.loader
            patched.unpacks = ActiveUnpacks(timeout: .seconds(100))
            let loader = patched
            let chains = try await archives[1...].map { [common, $0].map(Self.layer) }.concurrentMap { wanted in
                try await loader.layers(wanted, from: blobs) { status in
                    if status.action == "extracting", status.isDone { unpacked.withLock { $0 += 1 } }
                }
            }
            #expect(unpacked.withLock { $0 } == 1 + count)
            #expect(Set(chains.flatMap(\.layers).map(\.id)).count == 1 + count)
        }
    }

    @Test(arguments: [false, true])
    func `a pull succeeds although an earlier pull of its layer stalls or fails`(fails: Bool) async throws {
        let archive = Self.archive("file")
        try await ImageFixture.with { node in
            var patched = node.loader
            patched.unpacks = ActiveUnpacks(timeout: fails ? .seconds(1000) : .milliseconds(10))
            let (loader, started, broken) = (patched, Promise<Void>(), Promise<Void>())
            let stalling = Blobs { _, piece in
                try await Self.sendStart(of: archive, to: piece, until: node, hasFiles: 1)
                started.fulfil(())
                try await broken.value
                throw Broken()
            }
            async let first = try? loader.layers([Self.layer(archive)], from: stalling, progress: { _ in })
            try await started.value
            let working = Blobs { _, piece in
                try await piece(archive)
                if fails { broken.fulfil(()) }
            }
            let chain = try await loader.layers([Self.layer(archive)], from: working, progress: { _ in })
            #expect(chain.layers.count == 1)
            broken.fulfil(())
            #expect(await first == nil)
        }
    }

    @Test func `a blob may occur more often than layers are processed at once`() async throws {
        let archive = Self.archive("same")
        try await ImageFixture.with { node in
            let reads = Mutex(0)
            let blobs = Blobs { _, piece in
                reads.withLock { $0 += 1 }
                try await piece(archive)
            }
            let wanted = Array(repeating: Self.layer(archive), count: 3 * ImageLoader.parallelMax)
            let chain = try await node.loader.layers(wanted, from: blobs, progress: { _ in })
            #expect(chain.layers.count == wanted.count)
            #expect(reads.withLock { $0 } == 1)
            #expect(!chain.layers.contains { node.snapshots.isPinned($0.id) })
        }
    }
}

internal import ClusterModel
internal import ContentStore
internal import Foundation
internal import ImageSource
internal import Interfaces
internal import OCI
internal import Registry
internal import Snapshots
internal import Tasks
internal import Transfer

/// Reading the previous image, which is untrusted.
extension DeltaExport {
    /// An archive is at most this many times as large as `DeltaPlan.size` counts it, even with only empty files.
    private static let archiveFactor: Int64 = 16

    private func repository(_ name: Reference, _ writer: ImageWriter) throws -> Repository {
        // A mirror may still have the image that a fresh start has replaced.
        writer.registry.repository(
            of: name, credentials: writer.credentials,
            isInsecure: try input.flag("registry.insecure", default: false), usesMirrors: false)
    }

    /// Opens the named image, or else the first of the destinations that exists.
    func openPrevious(for platform: Platform, _ writer: ImageWriter) async throws -> ImageLayers {
        let saved = (destinations?.saved ?? []).map(Self.reference(saved:))
        var failure: Obstacle?
        for name in named.map({ [$0] }) ?? (saved.isEmpty ? destinations?.pushed ?? [] : saved) {
            do {
                guard !context.host.savedImages.isOwn(host: name.host) else {
                    return try await ImageLayers(
                        saved: name, in: context.host.savedImages, for: context.build, platform, writer.loader)
                }
                return try await ImageLayers(
                    try repository(name, writer), in: context.build.scope, platform, writer.loader)
            } catch {
                try Task.checkCancellation()
                failure = failure ?? Obstacle("found no previous image for \(platform): \(error)")
            }
        }
        throw failure ?? Obstacle("this export pushes no tag; name the previous image, as in delta=REGISTRY/NAME:TAG")
    }

    /// Returns the comment of an image's last history entry: its number of base layers, and the newest revocation before it.
    func comment(baseCount: Int) -> String {
        "peerbuild.delta base=\(baseCount) revocations=\(input.delta.revocations)"
    }

    /// Returns why an image must not be continued although nothing is wrong with it.
    func reasonForNewChain(_ image: ImageLayers, base: [Digest]) -> String? {
        let noted = image.config.history?.last?.comment?.wholeMatch(of: /peerbuild\.delta base=(\d+) revocations=(\d+)/)
        if noted.flatMap({ Int64($0.2) }) ?? 0 < input.delta.revocations {
            return "results were revoked since the previous image"
        }
        // The new base may be the first layers of the old one. An ordinary export marks the others if it changes their times.
        let baseCount =
            noted.flatMap { Int($0.1) }
            ?? image.layers.firstIndex { $0.blob.annotations?[LayerPacker.epochAnnotation] != nil }
        return image.layers.prefix(baseCount ?? base.count).map(\.diffID) == base ? nil : "the base image has changed"
    }

    /// Returns the verified file lists of an image's layers above the base.
    ///
    /// It leaves out the upper layers that no plan for `wantedBytes`, as in `DeltaPlan.size`, could keep.
    func files(
        of image: ImageLayers, above baseCount: Int, wantedBytes: Int64, _ packer: LayerPacker
    ) async throws -> [LayerManifest] {
        var left = 2 * wantedBytes + 1 << 20
        let layers = image.layers.prefix(ImageWriter.dockerLayersMax).dropFirst(baseCount).prefix {
            left -= min(max(0, $0.blob.size), left + 1)
            return left >= 0
        }
        return try await layers.concurrentMap(limit: ImageLoader.parallelMax) { [self] blob, diffID in
            let algorithm = packer.compression.algorithm
            guard LayerCompression.algorithm(of: blob) == algorithm else {
                throw Obstacle("the previous image's layers have another compression than \(algorithm)")
            }
            let (name, scope) = (Self.name(of: blob, diffID, in: image.repository), context.build.scope)
            var files = await context.host.fileLists?.list(named: name, for: scope)
            if files == nil {
                try await image.download(blob, context.progress)
                let reader = try packer.loader.content.reader(of: blob.digest)
                let bytesMax = Self.archiveFactor * wantedBytes + 1 << 20
                if try reader.size == blob.size && Self.isCompressed(reader, with: algorithm) {
                    files = try await LayerArchives.manifest(ofOwnArchive: reader, diffID: diffID, bytesMax: bytesMax)
                }
                if let files { await context.host.fileLists?.store(files, as: name, in: scope) }
            }
            guard let files else { throw Obstacle("layer \(blob.digest) is damaged, or was made by another builder") }
            if let entry = files.ambiguousEntry {
                throw Obstacle("runtimes differ in how they unpack \(entry.displayPath) of the previous image")
            }
            return files
        }
    }

    private static func isCompressed(_ blob: BlobReader, with algorithm: LayerCompression.Algorithm) throws -> Bool {
        let start = try blob.bytes(at: 0, count: 4)
        let found: LayerCompression.Algorithm =
            start.starts(with: [0x1f, 0x8b]) ? .gzip : start == [0x28, 0xb5, 0x2f, 0xfd] ? .zstd : .uncompressed
        return found == algorithm
    }

    /// Throws unless the previous image's repository still has the blobs.
    ///
    /// Unless the user has named the image, so must all other repositories, which would otherwise get its hidden files.
    func checkPresence(of blobs: [Descriptor], in image: ImageLayers, _ writer: ImageWriter) async throws {
        let names = named.map { image.saved == nil ? [$0] : [] } ?? destinations?.pushed ?? []
        for name in Dictionary(names.map { ($0.name, $0) }, uniquingKeysWith: { $1 }).values {
            let repository = try repository(name, writer)
            _ = try await blobs.concurrentMap(limit: ImageLoader.parallelMax) { blob in
                guard (try? await repository.blob(blob.digest))?.size == blob.size else {
                    throw Obstacle("\(name.name) does not have layer \(blob.digest) of the previous image")
                }
            }
        }
    }
}

extension LayerManifest {
    /// An entry that overlayfs or a runtime may take for an instruction; nil if there is none.
    var ambiguousEntry: LayerEntry? {
        entries.first { entry in
            let name = entry.path[(entry.path.lastIndex(of: UInt8(ascii: "/")).map { $0 + 1 } ?? 0)...]
            return name.starts(with: ".wh.".utf8) || entry.kind == .directory(isOpaque: true)
                || entry.kind == .characterDevice(major: 0, minor: 0)
                || entry.attributes.contains { !$0.name.elementsEqual("security.capability".utf8) }
        }
    }
}

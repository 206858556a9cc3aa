internal import Archive
internal import Files
internal import Foundation
package import OCI
package import Registry

/// A source of one image's manifests and blobs, each verified against its digest.
package protocol ImageStore: Sendable {
    /// The digest of the image's index or manifest.
    var root: Digest { get }
    /// Reads an index or manifest.
    func document(_ digest: Digest) async throws -> [UInt8]
    /// Reads a small blob into memory.
    func blob(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8]
    /// Returns the path of a local file with the blob.
    func file(_ descriptor: Descriptor) async throws -> String
}

/// An OCI layout in a directory.
package struct LayoutStore: ImageStore {
    private static let documentBytesMax = 8 << 20

    private let directory: String
    package let root: Digest

    /// Opens the image with this digest in a layout.
    package init(directory: String, root: Digest) {
        self.directory = directory
        self.root = root
    }

    /// Extracts an OCI layout archive into the empty `directory`, and opens its first image.
    ///
    /// Only blobs are extracted, whatever else the archive contains.
    package init(archive path: String, into directory: String) throws {
        do { self = try Self.unpacked(path, into: directory) } catch let error as ArchiveError {
            throw StoredImageError.noArchive(path, "\(error)")
        }
    }

    private static func unpacked(_ path: String, into directory: String) throws -> LayoutStore {
        let blobs = directory + "/blobs/sha256"
        try FileManager.default.createDirectory(atPath: blobs, withIntermediateDirectories: true)
        var reader = TarReader(ArchiveStream(try OpenFile(path), .detected))
        var index: [UInt8] = []
        var isDockerArchive: Bool = false
        while let entry = try reader.next() {
            guard entry.kind == .file else { continue }
            var name = String(decoding: entry.name, as: UTF8.self)
            if name.hasPrefix("./") { name.removeFirst(2) }
            if name == "manifest.json" { isDockerArchive = true }
            if name == "index.json", index.isEmpty, entry.size <= Self.documentBytesMax {
                try reader.content(of: entry) { piece, _ in index.append(contentsOf: piece) }
            } else if name.hasPrefix("blobs/sha256/"), let digest = Digest(hex: name.dropFirst("blobs/sha256/".count)) {
                let file = blobs + "/" + digest.hex
                guard FileManager.default.createFile(atPath: file, contents: nil),
                    let handle = FileHandle(forWritingAtPath: file)
                else { throw CocoaError(.fileWriteUnknown, userInfo: [NSFilePathErrorKey: file]) }
                defer { try? handle.close() }
                try reader.content(of: entry) { piece, _ in try handle.write(contentsOf: Data(piece)) }
            }
        }
        guard !index.isEmpty || !isDockerArchive else { throw StoredImageError.dockerArchive(path) }
        guard let root = try? JSONDecoder().decode(ImageIndex.self, from: Data(index)).manifests.first else {
            throw StoredImageError.noImage(path)
        }
        return LayoutStore(directory: directory, root: root.digest)
    }

    package func document(_ digest: Digest) async throws -> [UInt8] {
        try read(digest, bytesMax: Self.documentBytesMax)
    }

    package func blob(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        try read(descriptor.digest, bytesMax: bytesMax)
    }

    package func file(_ descriptor: Descriptor) async throws -> String {
        let path = path(of: descriptor.digest)
        guard FileManager.default.fileExists(atPath: path) else { throw StoredImageError.missing(descriptor.digest) }
        return path
    }

    private func path(of digest: Digest) -> String { directory + "/blobs/sha256/" + digest.hex }

    private func read(_ digest: Digest, bytesMax: Int) throws -> [UInt8] {
        guard let file = FileHandle(forReadingAtPath: path(of: digest)) else { throw StoredImageError.missing(digest) }
        defer { try? file.close() }
        let bytes = [UInt8](try file.read(upToCount: bytesMax + 1) ?? Data())
        guard bytes.count <= bytesMax else {
            throw StoredImageError.corrupt(digest, "it has more than the \(bytesMax) bytes allowed")
        }
        guard Digest.of(bytes) == digest else {
            throw StoredImageError.corrupt(digest, "its content does not match its digest")
        }
        return bytes
    }
}

/// An image in a registry; layers are downloaded on demand.
package struct RegistryStore: ImageStore {
    private let repository: Repository
    private let directory: String
    package let root: Digest

    /// Resolves the repository's reference; layers are downloaded into `directory`.
    package init(_ repository: Repository, layersIn directory: String) async throws {
        self.repository = repository
        self.directory = directory
        root = try await repository.resolve().digest
    }

    package func document(_ digest: Digest) async throws -> [UInt8] { try await repository.manifest(digest).bytes }

    package func blob(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        try await repository.readBlob(descriptor, bytesMax: bytesMax)
    }

    package func file(_ descriptor: Descriptor) async throws -> String {
        let path = directory + "/" + descriptor.digest.hex
        while true {
            guard FileManager.default.createFile(atPath: path, contents: nil),
                let handle = FileHandle(forWritingAtPath: path)
            else { throw CocoaError(.fileWriteUnknown, userInfo: [NSFilePathErrorKey: path]) }
            defer { try? handle.close() }
            do {
                try await repository.download(descriptor) { try handle.write(contentsOf: Data($0)) }
                return path
            } catch is BlobRestart {
                continue
            }
        }
    }
}

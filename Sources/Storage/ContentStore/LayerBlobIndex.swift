package import ClusterModel
internal import Files
internal import Foundation
internal import Glibc
package import OCI
internal import Synchronization

/// The extended attributes that the archive of a layer contains.
package enum PackedAttributes: Sendable {
    case all
    /// Only `security.capability`, as in the layers that BuildKit 0.32 writes with containerd's `archive` package.
    case capabilities
}

/// Maps between layers and blobs, so that nothing is pulled, unpacked or compressed twice.
///
/// Each entry is a small file that is replaced atomically; losing one costs only time. Its layer or blob may have been
/// evicted, which callers must check. A file contains the digest of its JSON and then the JSON, and is ignored if they
/// do not match.
package final class LayerBlobIndex: Sendable {
    /// The blob of a layer for one compression.
    package struct Packed: Sendable, Hashable, Codable {
        package var diffID: Digest
        package var blob: Descriptor

        package init(diffID: Digest, blob: Descriptor) {
            self.diffID = diffID
            self.blob = blob
        }
    }

    private let directory: String
    /// Guards the temporary file; beside the entries, `prune` would remove it and so fail a build.
    private let writing = Mutex(())
    /// The verified sources and diff IDs of blobs.
    package let proofs: BlobProofs
    /// The sections of recently packed gzip blobs.
    package let sections = GzipSectionIndex()

    /// Opens the index in `directory`, which is created if necessary.
    package init(directory: String) throws {
        self.directory = directory
        proofs = BlobProofs(path: directory + "/proofs")
        for kind in ["imported", "packed"] {
            try FileManager.default.createDirectory(
                atPath: directory + "/" + kind, withIntermediateDirectories: true)
        }
    }

    /// Returns the layer that was unpacked for an OCI chain id.
    ///
    /// The key is the chain rather than the blob, because directories that an archive omits are inherited from lower
    /// layers.
    package func layer(forChainID chainID: Digest) -> LayerDescriptor? {
        read("imported/" + chainID.hex)
    }

    package func record(_ layer: LayerDescriptor, forChainID chainID: Digest) throws {
        try write(layer, to: "imported/" + chainID.hex)
    }

    /// Returns the blob of a layer with this compression and, if given, with timestamps clamped to `epoch`.
    package func packed(
        _ layer: Digest, _ compression: LayerCompression, epoch: Int64?, attributes: PackedAttributes
    ) -> Packed? {
        read(Self.name(layer, compression, epoch, attributes))
    }

    package func record(
        _ packed: Packed, for layer: Digest, _ compression: LayerCompression, epoch: Int64?,
        attributes: PackedAttributes
    ) throws {
        try write(packed, to: Self.name(layer, compression, epoch, attributes))
    }

    /// Removes the entries of layers that no longer exist.
    package func prune(unless exists: (Digest) -> Bool) {
        for name in DirectoryListing.names(directory + "/packed") ?? [] {
            if let layer = Digest(hex: name.prefix(2 * Digest.byteCount)), exists(layer) { continue }
            unlink(directory + "/packed/" + name)
        }
        for name in DirectoryListing.names(directory + "/imported") ?? [] {
            let entry: LayerDescriptor? = read("imported/" + name)
            if let entry, exists(entry.id) { continue }
            unlink(directory + "/imported/" + name)
        }
    }

    private static func name(
        _ layer: Digest, _ compression: LayerCompression, _ epoch: Int64?, _ attributes: PackedAttributes
    ) -> String {
        let name = "packed/\(layer.hex)-\(compression.algorithm.rawValue)-\(compression.level)-\(attributes)"
        return epoch.map { "\(name)-until-\($0)" } ?? name
    }

    private func read<Value: Decodable>(_ name: String) -> Value? {
        guard let data = FileManager.default.contents(atPath: directory + "/" + name) else { return nil }
        let json = Data(data.dropFirst(Digest.byteCount))
        guard data.starts(with: Digest.of(json).bytes) else { return nil }
        return try? JSONDecoder().decode(Value.self, from: json)
    }

    private func write(_ value: some Encodable, to name: String) throws {
        let json = try JSONEncoder().encode(value)
        let data = Data(Digest.of(json).bytes) + json
        try writing.withLock { _ in
            // The digest shows a torn file, so it needs no sync.
            try data.write(to: URL(fileURLWithPath: directory + "/new"))
            try SystemError.check(rename(directory + "/new", directory + "/" + name), "rename", name)
        }
    }
}

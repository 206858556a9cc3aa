package import ClusterModel
internal import Files
internal import Foundation
internal import Glibc
package import OCI

/// Remembers which blob a layer is, so that nothing is pulled, unpacked or compressed twice.
///
/// One small file an entry below `directory`, replaced atomically; losing any costs only time. What an entry names may
/// have been collected since: callers check that before they rely on it. A file is the digest of its JSON followed by that
/// JSON, and counts as absent if they do not match.
package final class LayerBlobIndex: Sendable {
    /// A layer in one packing.
    package struct Packed: Sendable, Hashable, Codable {
        package var diffID: Digest
        package var blob: Descriptor

        package init(diffID: Digest, blob: Descriptor) {
            self.diffID = diffID
            self.blob = blob
        }
    }

    private let directory: String

    /// Opens the index below `directory`, which is made when it does not exist.
    package init(directory: String) throws {
        self.directory = directory
        for kind in ["imported", "packed"] {
            try FileManager.default.createDirectory(
                atPath: directory + "/" + kind, withIntermediateDirectories: true)
        }
    }

    /// The layer that an image's blob was unpacked to, by the OCI chain id up to it.
    ///
    /// The chain and not the blob alone: directories that an archive leaves out are those of the layers below.
    package func layer(forChainID chainID: Digest) -> LayerDescriptor? {
        read("imported/" + chainID.hex)
    }

    package func record(_ layer: LayerDescriptor, forChainID chainID: Digest) throws {
        try write(layer, to: "imported/" + chainID.hex)
    }

    /// The blob that the layer became with this compression.
    ///
    /// `epoch` is the latest time that its files have there; nil leaves theirs.
    package func packed(_ layer: Digest, _ compression: LayerCompression, epoch: Int64? = nil) -> Packed? {
        read(Self.name(layer, compression, epoch))
    }

    package func record(
        _ packed: Packed, for layer: Digest, _ compression: LayerCompression, epoch: Int64? = nil
    ) throws {
        try write(packed, to: Self.name(layer, compression, epoch))
    }

    /// Drops what is remembered of layers that are gone.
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

    private static func name(_ layer: Digest, _ compression: LayerCompression, _ epoch: Int64?) -> String {
        let name = "packed/\(layer.hex)-\(compression.algorithm.rawValue)-\(compression.level)"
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
        try data.write(to: URL(fileURLWithPath: directory + "/" + name), options: .atomic)
    }
}

internal import Authorization
internal import FoundationEssentials
internal import GRPCCore
package import ImageDiff
package import OCI
package import Protos
internal import SwiftProtobuf
internal import Synchronization
internal import Transfer

/// Receives the layers that a client has read for a diff.
///
/// The client sends its lists, instead of getting the cluster's, because the digests of a build's files are private.
struct LayerListings: ~Copyable {
    /// The limit for all calls of a node, which is about a million files.
    private static let bytesMax: Int = 512 << 20
    private static let bytesPerFile: Int = 500
    private static let usedBytes: Atomic<Int> = Atomic(0)

    private(set) var layers: [Digest: LayerFiles] = [:]
    private var bytes: Int = 0
    private let role: Role

    init(from role: Role) { self.role = role }

    deinit { Self.usedBytes.subtract(bytes, ordering: .relaxed) }

    mutating func add(_ listing: Peerbuild_V1_LayerListing) throws {
        // A list tests a guess of a file's content, which otherwise takes a build.
        guard role >= .build else {
            throw RPCError(
                code: .failedPrecondition,
                message: "comparing a build with downloaded layers needs the role build, unless both images are pushed")
        }
        let cost: Int = listing.entries.reduce(Self.bytesPerFile) { $0 + Self.bytesPerFile + $1.variableBytes }
        bytes += cost
        guard Self.usedBytes.add(cost, ordering: .relaxed).newValue <= Self.bytesMax else {
            throw RPCError(
                code: .failedPrecondition,
                message: "the node has no memory for the lists of these files; push both images, or name their archives"
            )
        }
        let invalid: RPCError = RPCError(
            code: .failedPrecondition, message: "the list of layer \(listing.diffID.prefix(80)) has an invalid entry")
        guard let diffID = Digest(listing.diffID) else { throw invalid }
        var files: LayerFiles = layers.removeValue(forKey: diffID) ?? LayerFiles()
        for entry in listing.entries {
            guard let file = entry.file, entry.path.count <= LayerManifest.pathBytesMax + 1 else { throw invalid }
            files.add(file, at: LayerFiles.Path(cleaning: Array(entry.path)))
        }
        layers[diffID] = files
    }
}

extension Peerbuild_V1_LayerListing.Entry {
    fileprivate var variableBytes: Int {
        path.count + target.count + attributes.reduce(0) { $0 + 64 + $1.count }
    }

    /// Nil if a field is out of range.
    fileprivate var file: LayerFiles.File? {
        guard let kind = UInt8(exactly: kind), let mode = UInt16(exactly: mode), owner.count == 2, device.count <= 2,
            attributes.count.isMultiple(of: 2), size <= LayerFiles.contentBytesMax
        else { return nil }
        var file: LayerFiles.File = LayerFiles.File(
            kind: kind, mode: mode, owner: owner, modified: FileTime(seconds: seconds, nanoseconds: nanoseconds))
        (file.target, file.device) = (Array(target), device)
        (file.content, file.size) = (Digest(bytes: Array(content)), Int64(size))
        file.attributes = stride(from: 0, to: attributes.count, by: 2).map {
            ExtendedAttribute(name: Array(attributes[$0]), value: Array(attributes[$0 + 1]))
        }
        return file
    }

    fileprivate init(_ file: LayerFiles.File, at path: LayerFiles.Path) {
        self.init()
        (self.path, kind, mode, owner) = (Data(path.bytes), UInt32(file.kind), UInt32(file.mode), file.owner)
        (target, device, size) = (Data(file.target), file.device, UInt64(file.size))
        (seconds, nanoseconds) = (file.modified.seconds, file.modified.nanoseconds)
        attributes = file.attributes.flatMap { [Data($0.name), Data($0.value)] }
        content = Data(file.content?.bytes ?? [])
    }
}

extension LayerFiles {
    private static let listingBytes: Int = 1 << 20

    /// Returns the entries of a layer's archive in at least one message.
    package func listings(diffID: Digest) -> [Peerbuild_V1_LayerListing] {
        let empty: Peerbuild_V1_LayerListing = .with { $0.diffID = diffID.description }
        var (all, bytes): ([Peerbuild_V1_LayerListing], Int) = ([empty], 0)
        for (path, file) in files {
            if bytes > Self.listingBytes {
                all.append(empty)
                bytes = 0
            }
            let entry: Peerbuild_V1_LayerListing.Entry = .init(file, at: path)
            all[all.count - 1].entries.append(entry)
            bytes += 100 + entry.variableBytes
        }
        return all
    }
}

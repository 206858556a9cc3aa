internal import CacheMap
package import Cluster
internal import ClusterModel
internal import Foundation
package import ImageCatalog
package import Interfaces
internal import OCI
internal import SwiftProtobuf

extension SavedImageEntry: ReplicatedEntry {
    package typealias Table = SavedImageTable

    /// Encoding fails only for messages with required fields.
    package var encoded: [UInt8] { (try? PeerMessage.savedImage(self).serializedBytes()) ?? [] }

    package init(decoding bytes: [UInt8]) throws {
        self = try PeerMessage.savedImageEntry(Peerbuild_Peer_V1_SavedImage(serializedBytes: bytes))
    }
}

extension SavedImageTable: ReplicatedTable {}

/// The wire and disk form of saved images.
extension PeerMessage {
    private static let savedTextBytesMax = 255
    /// A name may be a URI of a certificate.
    private static let savedClientBytesMax = 4_096
    /// Bounds times and sizes, so that sums of them cannot overflow.
    private static let savedNumberRange: ClosedRange<Int64> = 0...1 << 48

    package static func savedImage(_ entry: SavedImageEntry) -> Peerbuild_Peer_V1_SavedImage {
        var message = savedImage(entry.image)
        message.stamp = entry.stamp
        message.writer = entry.writer.rawValue
        message.removed = entry.isRemoved
        message.generation = entry.generation
        return message
    }

    package static func savedImage(_ image: SavedImage) -> Peerbuild_Peer_V1_SavedImage {
        var message = Peerbuild_Peer_V1_SavedImage()
        message.scope = image.scope.path
        message.repository = image.repository
        message.tag = image.tag ?? ""
        message.root = Data(image.root.digest.bytes)
        message.blobs = image.blobs.map { Peerbuild_Peer_V1_Blob($0) }
        message.build = image.build
        message.secret = image.isSecret
        message.privateImages = image.privateImages.map(\.description)
        message.hasAccessMark_p = true
        message.created = image.created
        message.expires = image.expires
        message.client = image.client
        message.origins = Data(image.origins)
        message.holders = image.holders.map(\.rawValue)
        return message
    }

    /// Decodes an entry and checks its fields.
    package static func savedImageEntry(_ message: Peerbuild_Peer_V1_SavedImage) throws -> SavedImageEntry {
        let numbers = [message.created, message.expires, message.stamp] + message.blobs.map(\.size)
        guard message.blobs.count <= SavedImageTable.blobsPerImageMax,
            message.holders.count <= SavedImageTable.holdersMax, Set(message.holders).count == message.holders.count,
            message.privateImages.count <= SavedImage.privateImagesMax, !message.repository.isEmpty,
            numbers.allSatisfy(savedNumberRange.contains)
        else { throw PeerCallError.malformed("a saved image with a field that is out of range") }
        let blobs = try message.blobs.map {
            Descriptor(
                mediaType: try text($0.mediaType, bytesMax: savedTextBytesMax), digest: try digest($0.digest),
                size: $0.size)
        }
        let rootDigest = try digest(message.root)
        guard let root = blobs.first(where: { $0.digest == rootDigest }) else {
            throw PeerCallError.malformed("a saved image without its manifest")
        }
        var image = SavedImage(
            scope: try scope(message.scope), repository: try text(message.repository, bytesMax: savedTextBytesMax),
            tag: message.tag.isEmpty ? nil : try text(message.tag, bytesMax: savedTextBytesMax), root: root,
            blobs: blobs, build: try text(message.build, bytesMax: 4 * savedTextBytesMax),
            isSecret: message.secret || !message.hasAccessMark_p,
            created: message.created, expires: message.expires)
        image.client = try text(message.client, bytesMax: savedClientBytesMax)
        image.origins = try lineage(message.origins).origins.encoded
        image.holders = message.holders.map(PeerID.init(rawValue:))
        image.privateImages = try message.privateImages.map {
            try Reference(parsing: try text($0, bytesMax: 4 * savedTextBytesMax))
        }
        return SavedImageEntry(
            image, stamp: message.stamp, writer: PeerID(rawValue: message.writer), isRemoved: message.removed,
            generation: message.generation)
    }
}

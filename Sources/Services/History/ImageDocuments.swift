internal import Foundation
package import OCI

/// Reads the documents of an image: indexes, manifests, configurations and attestations, but not layers.
package enum ImageDocuments {
    /// The maximum number of documents per image that a record references.
    static let countMax = 512
    /// The maximum size of a document in bytes.
    static let bytesMax: Int64 = 16 << 20

    /// Passes each document with its bytes to `body`, starting with `root`.
    package static func walk(
        from root: Descriptor, read: (Descriptor) async throws -> [UInt8],
        _ body: (Descriptor, [UInt8]) throws -> Void
    ) async throws {
        var pending = [root]
        var seen: Set<Digest> = []
        while seen.count < countMax, let document = pending.popLast() {
            guard document.size <= bytesMax, seen.insert(document.digest).inserted else { continue }
            let bytes = try await read(document)
            pending += children(of: document, bytes)
            try body(document, bytes)
        }
    }

    private struct Index: Decodable {
        var manifests: [Descriptor]
    }

    private struct Manifest: Decodable {
        var config: Descriptor
        var layers: [Descriptor]
    }

    /// Returns the documents that a document references, without layers; none if it cannot be parsed.
    package static func children(of document: Descriptor, _ bytes: [UInt8]) -> [Descriptor] {
        switch document.mediaType {
        case MediaType.ociIndex, MediaType.dockerIndex:
            return (try? JSONDecoder().decode(Index.self, from: Data(bytes)))?.manifests ?? []
        case MediaType.ociManifest, MediaType.dockerManifest:
            guard let manifest = try? JSONDecoder().decode(Manifest.self, from: Data(bytes)) else { return [] }
            return [manifest.config] + manifest.layers.filter { $0.mediaType == "application/vnd.in-toto+json" }
        default: return []
        }
    }
}

internal import Foundation
package import OCI

/// Iterates over the documents of an image: indexes, manifests, configurations and attestations, but not layers.
package struct ImageDocuments: AsyncSequence {
    /// The maximum number of documents per image that a record references.
    static let countMax = 512
    /// The maximum size of a document in bytes.
    static let bytesMax: Int64 = 16 << 20

    private let root: Descriptor
    private let read: ClusterHistory.DocumentReader

    package init(of root: Descriptor, _ read: @escaping ClusterHistory.DocumentReader) {
        self.root = root
        self.read = read
    }

    package func makeAsyncIterator() -> Iterator { Iterator(pending: [root], read: read) }

    package struct Iterator: AsyncIteratorProtocol {
        fileprivate var pending: [Descriptor]
        fileprivate let read: ClusterHistory.DocumentReader
        private var seen: Set<Digest> = []

        fileprivate init(pending: [Descriptor], read: @escaping ClusterHistory.DocumentReader) {
            self.pending = pending
            self.read = read
        }

        /// The next document with its bytes; nil after the last.
        package mutating func next() async throws -> (Descriptor, [UInt8])? {
            while let document = pending.popLast() {
                guard seen.count < countMax, document.size <= bytesMax, seen.insert(document.digest).inserted else {
                    continue
                }
                let bytes = try await read(document)
                pending += ImageDocuments.children(of: document, bytes)
                return (document, bytes)
            }
            return nil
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

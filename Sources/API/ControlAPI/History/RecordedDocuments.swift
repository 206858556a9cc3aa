internal import ImageDiff
internal import Interfaces
internal import OCI
internal import Protos

/// The index, manifests and configurations that the record of a build keeps of its image.
struct RecordedDocuments: ImageStore {
    let root: Digest
    let blobs: [HistoryBlob]
    let history: any BuildRecords

    /// Reads the image of a build's first output that has one; nil if no live node has its documents.
    static func image(
        of record: Moby_Buildkit_V1_BuildHistoryRecord, platform: String, blobs: [HistoryBlob],
        in history: any BuildRecords
    ) async -> StoredImage? {
        guard let first = record.result.results.min(by: { $0.key < $1.key }), let root = Digest(first.value.digest)
        else { return nil }
        return try? await StoredImage(
            in: Self(root: root, blobs: blobs, history: history), platform: Platform(platform), readsProvenance: false)
    }

    func document(_ digest: Digest) async throws -> [UInt8] {
        guard let blob = blobs.first(where: { $0.digest == digest }), let bytes = await history.contents(of: blob)
        else {
            throw StoredImageError.missing(digest)
        }
        return bytes
    }

    func blob(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] { try await document(descriptor.digest) }

    func file(_ descriptor: Descriptor) throws -> String { throw StoredImageError.missing(descriptor.digest) }
}

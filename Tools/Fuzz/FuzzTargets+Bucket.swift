internal import Bucket
internal import CacheMounts
internal import ClusterCache
internal import ClusterModel
internal import OCI
internal import RemoteCache

/// The decoders of what a node reads from the cache bucket; the encrypted forms are fuzzed after their decryption.
extension FuzzTargets {
    static func bucket() throws -> [FuzzTarget] {
        func zeros(_ count: Int) -> [UInt8] { Array(repeating: 0, count: count) }
        var item = BucketItem(.init(.mount, Digest.of([1])), access: .init(.root, .secret), value: [1, 2], at: 3)
        item.contents = [.init(.layer, Digest.of([2]))]
        var file = try IndexFile(decoding: zeros(11)) { $1 }
        // The directory of a table with two blocks, and its Bloom filter.
        let table = [(BucketItem.Access.Level.shared, [1] + zeros(32) + [7, 9]), (.secret, [5, 255])].map {
            BucketItem(.init(.table, Digest.of([])), access: .init(.root, $0), value: $1, at: 0)
        }
        file.items = [item] + table
        let key = try BucketKey(String(repeating: "A", count: 43) + "=", place: "").readOnly(
            for: .root, includesPrivateSources: true)
        let listing = """
            <ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken><Contents>\
            <Key>index/1-ab-c.items</Key><LastModified>2026-01-02T03:04:05.678Z</LastModified><Size>9</Size></Contents>\
            </ListBucketResult>
            """
        return [
            .crashOnly("bucket index", corpus: [file.encoded { $1 }]) { bytes in
                _ = try IndexFile(decoding: bytes) { $1 }
            },
            .codec("bucket packs", corpus: [[1] + zeros(97)], decode: Pack.decode, encode: Pack.encode),
            .codec(
                "bucket pack table", corpus: [[1, 7, 1, 0, 0, 50, 1] + zeros(32) + [6]],
                decode: PackTable.init(decoding:), encode: \.encoded),
            .crashOnly("bucket mount", corpus: [[64] + Array(repeating: 97, count: 64) + zeros(18), [1] + zeros(110)]) {
                bytes in
                item.value = bytes
                _ = try BranchOffer(item)
            },
            .crashOnly("branch record", corpus: [zeros(34) + [3] + zeros(106)]) { _ = try BranchRecord(decoding: $0) },
            .crashOnly("branch message", corpus: [[1] + zeros(36) + [1] + zeros(32)]) {
                _ = try BranchMessage(decoding: $0, from: PeerID(rawValue: 1))
            },
            .crashOnly("mount holder", corpus: [zeros(66)]) { _ = try MountHolder(decoding: $0) },
            .reencoder("mount reset", corpus: [zeros(9) + [1, 97]]) { try MountReset(decoding: $0).encoded },
            .crashOnly("bucket key", corpus: [Array(key.utf8)]) {
                _ = try BucketKey(String(decoding: $0, as: UTF8.self), place: "")
            },
            FuzzTarget(name: "bucket listing", corpus: [Array(listing.utf8)]) { bytes in
                S3Client.listing(bytes, below: "index/")?.objects.map { IndexFile.Name($0.name) } == nil
                    ? .refused : .decoded
            },
        ]
    }
}

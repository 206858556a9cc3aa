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
        (item.contents, item.writers) = ([.init(.layer, Digest.of([2]))], [PeerID(rawValue: 4): 5])
        var file = try IndexFile(decoding: zeros(11)) { $1 }
        file.items = [item]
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
            .crashOnly("bucket mount", corpus: [[1, 97] + zeros(18)]) { bytes in
                item.value = bytes
                _ = try StoredMount(item)
            },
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

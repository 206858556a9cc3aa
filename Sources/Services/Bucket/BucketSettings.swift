/// The settings of the cache bucket; `NodeConfiguration` documents them.
package struct BucketSettings: Sendable {
    /// Has the key if no file is named, for containers that get only variables.
    package static let keyVariable = "PEERBUILD_CACHE_BUCKET_KEY"

    package var url: String?
    package var keyFile: String?
    package var endpoint: String?
    package var region: String?
    package var isReadOnly = false
    package var bytesMax: Int64 = 200 << 30
    package var ageMax = Duration.seconds(14 * 86_400)
    package var syncInterval = Duration.seconds(30)
    package var stalenessMax = Duration.seconds(120)
    package var exitTimeout = Duration.seconds(120)

    package init() {}

    /// A use is recorded if the last one is older than this many seconds.
    var useResolution: Int64 { min(3_600, max(1, ageMax.components.seconds / 8)) }

    /// The size of the items that every node reads whole, in bytes; more become a table.
    var recentBytesMax: Int64 { min(2 << 20, bytesMax / 1_024) }

    /// Parses `s3://BUCKET/PREFIX`; the prefix is empty or ends with a slash.
    package static func location(_ url: String) -> (bucket: String, prefix: String)? {
        let names = url.dropFirst("s3://".count).split(separator: "/")
        guard url.hasPrefix("s3://"), !url.hasPrefix("s3:///"), let bucket = names.first, !names.contains("."),
            !names.contains(".."),
            names.joined().allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_.".contains($0)) })
        else { return nil }
        return (String(bucket), names.dropFirst().map { $0 + "/" }.joined())
    }
}

package import OCI

/// What a node would have in its cache without a cluster: the steps and blobs that the builds of its clients have used.
///
/// Savings are measured against this, so each step and blob counts at most once for each node.
package struct SeparateBuilder: Sendable, Hashable {
    /// It remembers at least this many of the most recently used digests, and at most twice as many.
    package static let digestsMax = 8_192
    private static let linePrefix = "used "

    /// The first 64 bits of each digest.
    private var recent: Set<UInt64> = []
    private var earlier: Set<UInt64> = []

    /// Parses the output of `text`, and skips other lines.
    package init(text: String = "") {
        guard let line = text.split(separator: "\n").first(where: { $0.hasPrefix(Self.linePrefix) }) else { return }
        let words = line.dropFirst(Self.linePrefix.count).split(separator: ",").prefix(2 * Self.digestsMax)
        earlier = Set(words.compactMap { UInt64($0, radix: 16) })
    }

    /// The stored form: one line.
    package var text: String {
        let digests = Array(recent) + earlier.subtracting(recent)
        return Self.linePrefix + digests.map { String($0, radix: 16) }.joined(separator: ",") + "\n"
    }

    /// Records the use of a cache key or a blob; returns whether the builder would have had to run or pull it.
    package mutating func use(_ digest: Digest) -> Bool {
        let short = digest.bytes.prefix(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
        let isNew = recent.insert(short).inserted && !earlier.contains(short)
        if recent.count >= Self.digestsMax { (earlier, recent) = (recent, []) }
        return isNew
    }

    /// Records the use of blobs, given with their sizes; returns the bytes that the builder would have had to pull.
    package mutating func use(blobs: [Digest: Int64]) -> Int64 {
        var bytes: Int64 = 0
        for (blob, size) in blobs where use(blob) { bytes &+= size }
        return bytes
    }
}

package import ClusterModel

/// The position of a write in the total order of all writes to one cache mount.
package struct WriteStamp: Hashable, Comparable, Sendable {
    /// The stamp of a mount's initial content, which precedes every write.
    package static let initial = WriteStamp(time: 0, writer: 0)

    /// The upper bits of a writer that had no access to secrets.
    ///
    /// The writers of nodes that did not track secrets or private sources have other bits, and so count as secret.
    private static let withoutSecrets: UInt64 = 0x70_7563
    private static let randomBits = 40

    /// Returns the writer under which a replica with a random id records its writes.
    package static func writer(_ id: UInt64, isSecret: Bool) -> UInt64 {
        (isSecret ? ~withoutSecrets : withoutSecrets) << randomBits | id & (1 << randomBits - 1)
    }

    /// A hybrid logical clock: Unix milliseconds, raised above the time of every write that the writer had seen.
    let time: UInt64
    /// The replica that recorded the write.
    let writer: UInt64

    /// Whether the write may contain a secret.
    var isSecret: Bool { writer >> Self.randomBits != Self.withoutSecrets }

    package static func < (left: WriteStamp, right: WriteStamp) -> Bool {
        (left.time, left.writer) < (right.time, right.writer)
    }

    func encode(to writer: inout ByteWriter) {
        writer.append(time)
        writer.append(self.writer)
    }
}

extension WriteStamp {
    init(from reader: inout ByteReader) throws(CodecError) {
        self.init(time: try reader.read(), writer: try reader.read())
        // Later stamps are computed by incrementing this one, which must not overflow.
        guard time <= UInt64(Int64.max) else { throw .outOfRange(field: "time of a write") }
    }
}

/// The writes that a replica of a cache mount contains: for each writer, the time of the last one.
package struct VersionVector: Hashable, Sendable {
    /// The number of writers tracked, which bounds a vector to 16 KiB.
    ///
    /// The least recent writers are dropped, except the last one with access to secrets.
    static let writersMax = 1_024
    /// Added to the encoded number of writers if marks follow them.
    private static let marksFlag = writersMax + 1
    /// The time that each level of a cache scope adds to its writes: about 9,000 years.
    private static let millisecondsPerDepth: UInt64 = 1 << 48

    private var times: [UInt64: UInt64] = [:]
    /// The marks of the writes; it grows only together with `times`.
    private var marks = AccessMark()

    package init() {}

    /// Whether the replica has nothing but initial content.
    package var isEmpty: Bool { times.isEmpty }

    /// The last write of each writer, the newest first.
    private var stamps: [WriteStamp] { times.map { WriteStamp(time: $1, writer: $0) }.sorted(by: >) }

    /// The secrets and private sources from which the writes may derive.
    package var mark: AccessMark { times.contains { WriteStamp(time: $1, writer: $0).isSecret } ? .secret : marks }

    /// The time of the newest write; 0 if there is none.
    package var latest: UInt64 { times.values.max() ?? 0 }

    /// Whether a merge with a replica that has the `other` vector would add nothing.
    package func covers(_ other: VersionVector) -> Bool { merging(other) == self }

    /// Whether the replica has a write, or one that supersedes it; the writes of dropped writers count as contained.
    func contains(_ stamp: WriteStamp) -> Bool {
        if let time = times[stamp.writer] { return stamp.time <= time }
        return stamp == .initial || (times.count == Self.writersMax && times.values.allSatisfy { $0 > stamp.time })
    }

    /// Like `contains`, but false for the writes of dropped writers, which the replica may never have had.
    func hasSeen(_ stamp: WriteStamp) -> Bool { stamp.time <= times[stamp.writer, default: 0] }

    /// The vector of a replica that contains the writes of both.
    package func merging(_ other: VersionVector) -> VersionVector {
        var merged = self
        merged.times.merge(other.times, uniquingKeysWith: max)
        merged.marks.formUnion(other.marks)
        if merged.times.count > Self.writersMax {
            var stamps = merged.stamps
            if let index = stamps.firstIndex(where: \.isSecret) { stamps.insert(stamps.remove(at: index), at: 0) }
            for stamp in stamps.dropFirst(Self.writersMax) { merged.times[stamp.writer] = nil }
        }
        return merged
    }

    /// Returns a stamp for a write at `unixMilliseconds` that follows all writes of this vector, despite clock skew.
    ///
    /// It also follows every write, earlier or later, of the ancestors of `scope`.
    package func nextStamp(writer: UInt64, unixMilliseconds: UInt64, scope: CacheScope = .root) -> WriteStamp {
        let time = unixMilliseconds + UInt64(scope.components.count) * Self.millisecondsPerDepth
        return WriteStamp(time: max(time, latest + 1), writer: writer)
    }

    package mutating func add(_ stamp: WriteStamp) {
        guard stamp != .initial else { return }
        var one = VersionVector()
        one.times[stamp.writer] = stamp.time
        self = merging(one)
    }

    mutating func add(_ mark: AccessMark) { marks.formUnion(mark) }

    /// Appends the vector to a message or an index.
    package func encode(to writer: inout ByteWriter) {
        let hasMarks = marks != AccessMark()
        writer.appendVarint(times.count + (hasMarks ? Self.marksFlag : 0))
        for stamp in stamps { stamp.encode(to: &writer) }
        if hasMarks { marks.encode(to: &writer) }
    }

    /// Reads what `encode(to:)` wrote.
    package init(from reader: inout ByteReader) throws(CodecError) {
        let count = try reader.readVarint("writers", limit: Self.marksFlag + Self.writersMax)
        for _ in 0..<count % Self.marksFlag {
            let stamp = try WriteStamp(from: &reader)
            times[stamp.writer] = stamp.time
        }
        if count >= Self.marksFlag { marks = try AccessMark(from: &reader) }
    }
}

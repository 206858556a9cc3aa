package import ClusterModel
internal import OCI

/// The place of a cache mount's content in its history.
package struct MountStamp: Hashable, Sendable {
    /// Builds that a stamp remembers; more of them seldom write to one mount at the same time.
    static let buildsMax = 8

    /// Rises when a build without the cache begins the mount anew.
    package var generation: UInt64 = 0
    /// Rises with each turn of successful steps; 0 means that no step has left anything worth keeping.
    package var number: UInt64 = 0
    /// The build that began this generation; 0 for none.
    package var renewal: UInt64 = 0
    /// The builds that wrote last, the latest at the end.
    package var builds: [UInt64] = []
    /// The longest time that a step of this generation took: the most that its content saves another step.
    package var milliseconds: UInt32 = 0

    /// The stamp of an empty mount.
    package init() {}

    /// Of two stamps the greater one is newer.
    var rank: (UInt64, UInt64) { (generation, number) }

    /// Whether content with this stamp replaces content with the other one.
    package func isNewer(than other: MountStamp) -> Bool { rank > other.rank }

    func encode(to writer: inout ByteWriter) {
        for word in [generation, number, renewal] { writer.append(word) }
        writer.append(milliseconds)
        writer.appendVarint(builds.count)
        for build in builds { writer.append(build) }
    }

    init(from reader: inout ByteReader) throws(CodecError) {
        generation = try reader.read()
        number = try reader.read()
        renewal = try reader.read()
        milliseconds = try reader.read()
        // Both are counted on.
        guard max(generation, number) <= UInt64(Int64.max) else { throw .outOfRange(field: "stamp") }
        for _ in 0..<(try reader.readVarint("builds", limit: Self.buildsMax)) { builds.append(try reader.read()) }
    }
}

/// The content of a cache mount at a moment when no step used it, and only successful steps had written to it.
package struct MountVersion: Hashable, Sendable {
    /// Names in a version: each takes some hundred bytes of memory on the nodes that make and take it.
    package static let entriesMax = 500_000
    /// Bytes a second that a fetch is expected to reach: a link of 1 Gbit/s.
    static let expectedRate = 100e6
    /// Seconds that it takes to make one file twice, in the layer and in the directory.
    static let secondsPerEntry = 100e-6
    /// A fetch that is over within so many seconds is made whatever it saves.
    static let smallSeconds = 2.0
    /// Seconds that any fetch is given: a holder that falls silent costs half of them.
    static let fetchSecondsMin = 10.0

    package var stamp: MountStamp
    /// The layer that has the content.
    package var layer: LayerDescriptor
    /// Names in the layer.
    package var entries: Int

    package init(stamp: MountStamp, layer: LayerDescriptor, entries: Int) {
        self.stamp = stamp
        self.layer = layer
        self.entries = entries
    }

    private var savedSeconds: Double { Double(stamp.milliseconds) / 1_000 }

    /// Whether a step is done sooner with this version from a peer than with an empty directory.
    package var isWorthFetching: Bool {
        Double(layer.bytes) / Self.expectedRate + Double(entries) * Self.secondsPerEntry
            <= max(Self.smallSeconds, savedSeconds)
    }

    /// How long a step waits for this version: beyond it the fetch costs more than it can save.
    package var fetchLimit: Duration { .seconds(max(Self.fetchSecondsMin, savedSeconds)) }

    /// Adds the version to a message or a note.
    package func encode(to writer: inout ByteWriter) {
        stamp.encode(to: &writer)
        writer.append(contentsOf: layer.id.bytes)
        writer.append(UInt64(layer.bytes))
        writer.appendVarint(entries)
    }

    /// Takes a version from a message or a note, and checks its sizes.
    package init(from reader: inout ByteReader) throws(CodecError) {
        stamp = try MountStamp(from: &reader)
        guard let id = Digest(bytes: try reader.read(count: Digest.byteCount)),
            let bytes = Int64(exactly: try reader.read(UInt64.self)), bytes <= LayerDescriptor.bytesMax
        else { throw .outOfRange(field: "layer") }
        layer = LayerDescriptor(id: id, bytes: bytes)
        entries = try reader.readVarint("entries", limit: Self.entriesMax)
    }
}

/// A version of a cache mount, and a node that has it.
package struct MountOffer: Hashable, Sendable {
    package let version: MountVersion
    package let holder: PeerID

    package init(_ version: MountVersion, at holder: PeerID) {
        self.version = version
        self.holder = holder
    }

    /// Sorts the newest first, alike on all nodes.
    static func isBefore(_ left: MountOffer, _ right: MountOffer) -> Bool {
        let (first, second) = (left.version, right.version)
        guard first.stamp.rank == second.stamp.rank else { return first.stamp.rank > second.stamp.rank }
        return (first.layer.id, left.holder) < (second.layer.id, right.holder)
    }
}

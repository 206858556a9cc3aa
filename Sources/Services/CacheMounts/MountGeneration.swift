internal import ClusterModel

/// The period of a cache mount's life between two `--no-cache` builds; replicas are merged only within one generation.
struct MountGeneration: Hashable, Sendable {
    /// The number of remembered builds.
    ///
    /// With more concurrent `--no-cache` builds, one of them may reset the mount twice.
    static let buildsMax = 64

    /// The time of the reset in Unix milliseconds, raised above the number of the previous generation.
    private var number: UInt64 = 0
    /// The hashes of the builds that reset the mount, oldest first.
    private var builds: [UInt64] = []

    /// The generation of a mount that was never reset.
    init() {}

    /// Identifies the generation.
    ///
    /// Two nodes that reset a mount for the same build start the same one.
    var id: UInt64 { builds.last ?? 0 }

    /// Whether the mount was reset after a Unix time in nanoseconds.
    func began(after time: Int64) -> Bool { number > time / 1_000_000 }

    /// The later of two generations.
    func latest(_ other: MountGeneration) -> MountGeneration {
        (other.number, other.id) > (number, id) ? other : self
    }

    /// The generation for a step of a `--no-cache` build: a new one, unless that build has reset the mount before.
    func reset(by build: UInt64, unixMilliseconds: UInt64) -> MountGeneration {
        guard !builds.contains(build) else { return self }
        var next = self
        next.number = max(unixMilliseconds, number + 1)
        next.builds = builds.suffix(Self.buildsMax - 1) + [build]
        return next
    }

    /// Appends the generation to a message or to the stored state.
    func encode(to writer: inout ByteWriter) {
        writer.append(number)
        writer.appendVarint(builds.count)
        for build in builds { writer.append(build) }
    }

    /// Reads what `encode(to:)` wrote.
    init(from reader: inout ByteReader) throws(CodecError) {
        number = try reader.read()
        guard number <= UInt64(Int64.max) else { throw .outOfRange(field: "generation") }
        for _ in 0..<(try reader.readVarint("builds", limit: Self.buildsMax)) { builds.append(try reader.read()) }
    }
}

internal import ClusterModel
internal import OCI

/// The steps that have made one state of a cache mount.
///
/// A history is a sequence. Each directory numbers its writes, so the last number of each directory stands for all
/// earlier ones. Histories are copied and continued, and never merged.
struct MountHistory: Hashable, Sendable {
    /// The number of directories that are remembered; the writes of others count as not contained.
    static let writersMax = 1_024
    /// Enough for two steps of each of 200 projects.
    private static let usersMax = 600
    private static let buildsMax = 64
    /// Set in the encoded `time` if `producers` follow at the end.
    private static let hasProducersBit: UInt64 = 1 << 63

    /// For each directory, the number of its last write.
    private var writers = RecentValues(countMax: writersMax)
    /// For the hashes of projects and of their steps, and for those of builds: the `time` of their last write.
    private(set) var users = RecentValues(countMax: usersMax)
    private(set) var builds = RecentValues(countMax: buildsMax)
    /// The start of the last write in Unix milliseconds, raised above that of every earlier write.
    private(set) var time: UInt64 = 0
    /// The duration of the longest step, which estimates the cost of starting with an empty directory.
    var longestStepSeconds: UInt32 = 0
    /// The secrets and private sources that the files may derive from.
    var mark = AccessMark()
    /// The builds that the files may derive from.
    var producers: ProducerSet = ProducerSet()
    /// The reset after which it began.
    var generation = MountGeneration.Stamp()

    /// Identifies the state; nil if no step has written.
    var head: RecentValues.Entry? { writers.entries.last }

    func contains(_ write: MountWrite) -> Bool { writers[write.writer] >= write.number }

    /// Whether this history is the other one, or continues it.
    func contains(_ other: MountHistory) -> Bool { other.head.map { writers[$0.key] >= $0.value } ?? true }

    /// Whether both histories have a write in common, because one is a copy of some state of the other.
    func overlaps(_ other: MountHistory) -> Bool {
        !Set(writers.entries.lazy.map(\.key)).isDisjoint(with: other.writers.entries.lazy.map(\.key))
    }

    /// Adds the write of a step; the directories of its `required` writes are forgotten last.
    mutating func append(_ write: MountWrite, by user: MountUser, required: [MountWrite], at unixMilliseconds: UInt64) {
        for earlier in required.reversed() where contains(earlier) {
            writers.set(earlier.writer, writers[earlier.writer])
        }
        writers.set(write.writer, write.number)
        time = max(unixMilliseconds, time + 1)
        users.set(user.project, time)
        users.set(user.step, time)
        builds.set(user.build, time)
    }

    /// Records that a step of a build has written, and has ended without a result.
    ///
    /// The complement of the build's hash is its key in `users`.
    mutating func noteAbortedStep(of build: UInt64) { users.set(~build, time) }

    func hasAbortedStep(of build: UInt64) -> Bool { users[~build] > 0 }
}

extension MountHistory {
    /// Creates the history of a directory or snapshot of version 0.2.0, whose writes are unknown.
    init(importedAs writer: UInt64, at time: UInt64, mark: AccessMark, generation: MountGeneration.Stamp) {
        self.init()
        writers.set(writer, 1)
        self.time = min(time, UInt64(Int64.max))
        self.mark = mark
        self.generation = generation
        producers = Self.unknownProducers(until: self.time)
    }

    /// A history that was stored without its producers may derive from any build up to its last write.
    private static func unknownProducers(until unixMilliseconds: UInt64) -> ProducerSet {
        ProducerSet([ProducerSet.Entry(seconds: 0...UInt32(clamping: unixMilliseconds / 1_000))])
    }

    func encode(to writer: inout ByteWriter) {
        for values in [writers, users, builds] { values.encode(to: &writer) }
        for word in [time | Self.hasProducersBit, generation.number, generation.id] { writer.append(word) }
        writer.append(longestStepSeconds)
        mark.encode(to: &writer)
        producers.encode(to: &writer)
    }

    init(from reader: inout ByteReader) throws(CodecError) {
        self.init()
        try writers.read(from: &reader)
        try users.read(from: &reader)
        try builds.read(from: &reader)
        let flaggedTime: UInt64 = try reader.read()
        time = flaggedTime & ~Self.hasProducersBit
        generation = MountGeneration.Stamp(number: try reader.read(), id: try reader.read())
        longestStepSeconds = try reader.read()
        mark = try AccessMark(from: &reader)
        if flaggedTime & Self.hasProducersBit != 0 {
            producers = try ProducerSet(from: &reader)
        } else if head != nil {
            producers = Self.unknownProducers(until: time)
        }
    }
}

/// The hashes by which a history remembers a step.
struct MountUser: Hashable, Sendable {
    var build: UInt64
    var project: UInt64
    /// The step's command in its project, on one architecture.
    var step: UInt64
}

/// A bounded map that forgets the key which was set least recently; a missing key has the value 0.
struct RecentValues: Hashable, Sendable {
    struct Entry: Hashable, Sendable {
        let key: UInt64
        let value: UInt64
    }

    private let countMax: Int
    /// The most recently set comes last.
    private(set) var entries: [Entry] = []

    init(countMax: Int) { self.countMax = countMax }

    subscript(key: UInt64) -> UInt64 { entries.last { $0.key == key }?.value ?? 0 }

    mutating func set(_ key: UInt64, _ value: UInt64) {
        if let index = entries.lastIndex(where: { $0.key == key }) { entries.remove(at: index) }
        entries.append(Entry(key: key, value: value))
        if entries.count > countMax { entries.removeFirst() }
    }

    func encode(to writer: inout ByteWriter) {
        writer.appendVarint(entries.count)
        for entry in entries {
            writer.append(entry.key)
            writer.append(entry.value)
        }
    }

    mutating func read(from reader: inout ByteReader) throws(CodecError) {
        for _ in 0..<(try reader.readVarint("entries", limit: countMax)) {
            entries.append(Entry(key: try reader.read(), value: try reader.read()))
        }
    }
}

package import ClusterModel

/// One directory of a cache mount on one node: whether its content may become a version, and what a step starts with.
///
/// The invariant: a version is made only while no step uses the directory, and only if all steps that wrote to it since it
/// was empty, or a copy of a version, have succeeded. Nothing else makes a spoiled directory sound again, because a later
/// step that succeeds does not mend the half-written files of an earlier one.
package struct MountState: Hashable, Sendable {
    /// Versions of other nodes that one step tries to fetch.
    static let fetchesMax = 2

    /// How the directory relates to its version.
    package enum Condition: UInt8, Sendable {
        /// It has the content of its version, or no step has written to it.
        case same
        /// Successful steps have written to it since.
        case ahead
        /// A step has written to it that did not succeed, or nobody knows.
        case spoiled
    }

    /// A step that uses the directory.
    package struct Step: Hashable, Sendable {
        /// A hash of its build's name; 0 for none.
        package var build: UInt64
        /// The build without the cache for which the mount begins anew; 0 for none.
        package var renewal: UInt64
        package var isLocked: Bool
        package var writes: Bool

        package init(build: UInt64, renewal: UInt64 = 0, isLocked: Bool = false, writes: Bool = true) {
            self.build = build
            self.renewal = renewal
            self.isLocked = isLocked
            self.writes = writes
        }
    }

    /// How a step ended.
    package enum Outcome: Hashable, Sendable {
        case succeeded(milliseconds: UInt32)
        /// It failed, or was cancelled or killed.
        case failed
        /// It never ran.
        case unused
    }

    /// Of the last sound content.
    package private(set) var stamp = MountStamp()
    /// The last version that the directory was; the node has its layer.
    package private(set) var version: MountVersion?
    package private(set) var condition = Condition.same
    private var users = 0
    private var writers = 0
    /// The stamp that the directory gets if all its present users succeed; nil until one has.
    private var next: MountStamp?
    /// Whether the present users found it spoiled, and went on with it.
    private var wasKept = false

    /// An empty directory.
    package init() {}

    /// A directory of which nothing is known: its node keeps it until another node has a version.
    package static var unknown: MountState {
        var state = MountState()
        state.condition = .spoiled
        state.stamp.number = 1
        return state
    }

    /// Whether no step uses the directory, so that it may be read or replaced.
    package var isIdle: Bool { users == 0 }
    /// Whether a version may and should be made now.
    package var lacksVersion: Bool { isIdle && condition == .ahead }
    /// Whether all in the directory is from steps that did not succeed.
    package var isWorthless: Bool { condition == .spoiled && stamp.number == 0 }

    // MARK: Before a step

    /// The versions that should replace the idle directory for a step, to be tried in this order; `own` is this node.
    package func choose(among offers: [MountOffer], for step: Step, on own: PeerID) -> [MountVersion] {
        let here = Set(offers.filter { $0.holder == own }.map(\.version.layer))
        var chosen: [MountVersion] = []
        for version in offers.sorted(by: MountOffer.isBefore).map(\.version) where isBetter(version.stamp, for: step) {
            if here.contains(version.layer) { return chosen + [version] }
            guard version.isWorthFetching, chosen.count < Self.fetchesMax else { continue }
            if !chosen.contains(where: { $0.layer == version.layer }) { chosen.append(version) }
        }
        return chosen
    }

    /// Whether content with the stamp `other` serves a step better than the directory.
    package func isBetter(_ other: MountStamp, for step: Step) -> Bool {
        guard stamp.number > 0 else { return step.renewal == 0 || other.renewal == step.renewal }
        // A build finds the files of its earlier steps, though another build has made a version beside it meanwhile.
        if !step.isLocked, stamp.builds.contains(step.build), !other.builds.contains(step.build) { return false }
        return other.rank > stamp.rank || (condition == .spoiled && other.rank == stamp.rank)
    }

    /// Whether a version may replace the directory though no step asks for it: the node loses no work by that.
    package func takesSpare(_ spare: MountVersion) -> Bool {
        isIdle && condition == .same && spare.stamp.rank > stamp.rank
    }

    /// Notes that the idle directory is a copy of `version` now.
    package mutating func took(_ version: MountVersion) {
        self = MountState()
        (stamp, self.version) = (version.stamp, version)
    }

    /// Notes that the idle directory is empty now; for a build without the cache it outranks all `offers`.
    ///
    /// `unixMilliseconds` lets it outrank the versions of nodes that are away, too.
    package mutating func emptied(for step: Step, after offers: [MountOffer], unixMilliseconds: UInt64) {
        self = MountState()
        guard step.renewal != 0 else { return }
        stamp.renewal = step.renewal
        stamp.generation = max(unixMilliseconds, (offers.map(\.version.stamp.generation).max() ?? 0) + 1)
    }

    /// Notes that the idle directory has vanished: its version can bring it back.
    package mutating func vanished() {
        stamp = version?.stamp ?? MountStamp()
        condition = .spoiled
    }

    /// Notes that the content cannot be trusted, as after a power cut.
    package mutating func spoil() { condition = .spoiled }

    // MARK: Steps

    /// Notes that a step is about to use the directory as it is.
    package mutating func enter(_ step: Step) {
        if isIdle { wasKept = condition == .spoiled }
        users += 1
        if step.writes { writers += 1 }
    }

    /// Notes that a step that has entered is gone, with all its processes.
    package mutating func leave(_ step: Step, _ outcome: Outcome) {
        precondition(users > 0, "a step left a cache mount that none had entered")
        users -= 1
        if step.writes {
            writers -= 1
            switch outcome {
            case .succeeded(let milliseconds): next = Self.stamp(next ?? stamp, after: step, milliseconds)
            case .failed: condition = .spoiled
            case .unused: break
            }
        }
        guard isIdle, let next else { return }
        self.next = nil
        if condition != .spoiled {
            (stamp, condition) = (next, .ahead)
        } else if wasKept {
            // It has the work of good steps now, which only a version should replace.
            stamp.number = max(stamp.number, 1)
        }
    }

    private static func stamp(_ old: MountStamp, after step: Step, _ milliseconds: UInt32) -> MountStamp {
        var stamp = old
        stamp.number += 1
        stamp.milliseconds = max(old.milliseconds, milliseconds)
        if step.build != 0 {
            stamp.builds = old.builds.filter { $0 != step.build }.suffix(MountStamp.buildsMax - 1) + [step.build]
        }
        return stamp
    }

    // MARK: Versions

    /// Notes the layer that was made while the directory `lacksVersion`; unchanged content is no newer than before.
    package mutating func committed(_ layer: LayerDescriptor, entries: Int) {
        guard lacksVersion else { return }
        if let version, version.layer == layer { return took(version) }
        took(MountVersion(stamp: stamp, layer: layer, entries: entries))
    }

    /// Gives up the version: it is damaged, or no newer one will follow it.
    package mutating func dropVersion() {
        if version != nil, condition == .same { condition = .ahead }
        version = nil
    }

    // MARK: Over a restart

    /// Writes the state as a node finds it that is killed now.
    package func encode(to writer: inout ByteWriter) {
        writer.append((writers > 0 || next != nil ? .spoiled : condition).rawValue)
        stamp.encode(to: &writer)
        version?.encode(to: &writer)
    }

    /// Reads the rest of a note.
    package init(from reader: inout ByteReader) throws(CodecError) {
        guard let known = Condition(rawValue: try reader.read()) else { throw .invalid(field: "condition") }
        condition = known
        stamp = try MountStamp(from: &reader)
        if reader.remaining > 0 { version = try MountVersion(from: &reader) }
        try reader.finish()
    }
}

internal import ClusterModel
internal import LLB
internal import OCI

/// One step's need for one cache mount.
struct BranchRequest: Sendable {
    /// A mount whose branches the step may start from: its own, or that of an ancestor scope.
    struct Source: Sendable {
        let mount: MountName
        let generation: MountGeneration
        /// Whether the step may get files that derive from secrets.
        let allowsSecrets: Bool
        /// Whether the step gets nothing of this mount, and no branch that was copied from it earlier.
        var isWithheld: Bool = false
    }

    /// Identifies the step on its node.
    let step: Int
    let user: MountUser
    /// The step's own mount, and then those of its scope's ancestors, nearest first.
    var sources: [Source]
    var sharing = Pb_CacheSharingOpt.shared
    var writes = true
    /// Only the writes to this mount.
    var requirements = MountRequirements()
    /// The private sources from which an ancestor's files may derive.
    var provenSources: Set<SourceID> = []
    /// Whether this step has just reset the mount, which also ends the branches that its own build has used.
    var hasReset = false
    /// Whether the step waits for the newest branch, and never starts another one.
    var isSingleBranch = false

    var mount: MountName { sources[0].mount }
    var isExclusive: Bool { sharing != .shared }
}

/// What a step has learned about the branches elsewhere, and what it has tried.
struct BranchSearch: Sendable {
    enum Depth: Comparable, Sendable {
        /// Nobody was asked.
        case local
        /// The nodes that have written last, for any project and for the step's.
        case likely
        /// All holders, and the bucket's current index.
        case all
    }

    private struct Attempt: Hashable, Sendable {
        let holder: Holder
        let head: RecentValues.Entry?
        let isSnapshot: Bool
    }

    /// A directory that the step has given back, because a run with other sources has written to it.
    struct Declined: Sendable {
        let branch: BranchID
        let write: MountWrite?
    }

    /// After this many declined directories, the step copies no further snapshot.
    private static let declinedCopiesMax: Int = 3
    /// A second transfer gets a snapshot that its holder has rebuilt after the first one found it damaged.
    private static let attemptsMax = (ofOffer: 2, total: 24)

    var depth = Depth.local
    var offers: [BranchOffer] = []
    /// The start of its first wait for a step.
    var waitingSince: Duration?
    var declined: [Declined] = []
    private var attempts: [Attempt] = []

    /// Whether a state is known or likely to have outputs of other sources; `directory` is nil for a copy.
    func avoids(_ history: MountHistory, directory: BranchID?) -> Bool {
        directory == nil && declined.count >= Self.declinedCopiesMax
            || declined.contains { $0.branch == directory || $0.write.map(history.contains) == true }
    }

    /// Counts an attempt to save, fetch or restore an offer; one that works is not repeated.
    mutating func attempted(_ offer: BranchOffer) { attempts.append(Self.attempt(of: offer)) }

    func mayTry(_ offer: BranchOffer) -> Bool {
        let attempt = Self.attempt(of: offer)
        return attempts.count < Self.attemptsMax.total && attempts.count { $0 == attempt } < Self.attemptsMax.ofOffer
    }

    private static func attempt(of offer: BranchOffer) -> Attempt {
        Attempt(holder: offer.holder, head: offer.history.head, isSnapshot: offer.snapshot != nil)
    }
}

/// The next action of a step that needs a directory; after all but the first three, the step asks again.
enum BranchDecision: Hashable, Sendable {
    /// The step has the directory, after the shell has prepared it.
    case granted(BranchID, Preparation, BranchReason)
    /// Only that node has the writes.
    case move(PeerID)
    case missing([MountWrite])
    case search(BranchSearch.Depth)
    /// Ask the holder, which may be this node, for a snapshot of its directory.
    case save(BranchOffer)
    case fetch(BranchOffer)
    /// Wait for a change of this node's branches, at most that long; `holder` has the directory.
    case wait(Duration, holder: Holder, isForSnapshot: Bool)

    enum Preparation: Hashable, Sendable {
        case none
        /// Create the directory with the mount's initial content.
        case create
        case restore(LayerDescriptor)
    }
}

/// Why a step has got its branch.
struct BranchReason: Hashable, Sendable {
    enum Basis: Hashable, Sendable {
        case empty, sameBuild, requiredWrites, sameProject, latest
        case inherited(CacheScope)
    }

    /// A better branch that the step could not get.
    enum Skipped: Hashable, Sendable {
        case inUse(Holder)
        case uncopyable(Holder, reason: String)
        case transferFailed(Holder)
        /// An ancestor's branch may contain what the step must not read.
        case forbidden(CacheScope)
    }

    var basis: Basis
    var skipped: Skipped?
}

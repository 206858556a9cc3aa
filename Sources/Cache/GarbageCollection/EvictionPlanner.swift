package import GoFormats
package import Interfaces

/// Finds what has to go from a disk, and counts on another node's copy only if that node has promised to keep it.
///
/// Two nodes would remove the last two copies of a result otherwise, each because the other one has it.
package struct EvictionPlanner: Sendable {
    package enum Step: Sendable {
        /// `answered` has to say which of these other nodes promise to keep for now.
        case ask([CacheUsage])
        case found(GCPlan, hasRoom: Bool)
    }

    /// Then what nobody has promised counts as the only copy: a full disk does not wait for more answers.
    private static let questionsMax = 4

    private var report: DiskUsageReport
    private let limits: DiskLimits
    private let room: Int64
    private let isUrgent: Bool
    /// Nanoseconds since 1970.
    private let now: Int64
    private var promised: Set<String> = []
    private var questions = 0

    /// Begins a search for what `GCPlan.follow` makes of the limits.
    package init(_ report: DiskUsageReport, _ limits: DiskLimits, for room: Int64, isUrgent: Bool, now: Int64) {
        self.report = report
        self.limits = limits
        self.room = room
        self.isUrgent = isUrgent
        self.now = now
    }

    /// What comes next.
    ///
    /// - Throws: when a filter of a policy cannot be read.
    package mutating func next() throws(FilterError) -> Step {
        while true {
            var plan = GCPlan(report, now: now)
            let hasRoom = try plan.follow(limits, on: report.diskBytes, for: room, isUrgent: isUrgent)
            let doubtful = plan.removals.filter { $0.isElsewhere && !promised.contains($0.id) }
            guard !doubtful.isEmpty else { return .found(plan, hasRoom: hasRoom) }
            questions += 1
            if questions <= Self.questionsMax { return .ask(doubtful) }
            forget { [promised] in !promised.contains($0.id) }
        }
    }

    /// Takes the names of those things in `asked` that another node keeps.
    package mutating func answered(_ asked: [CacheUsage], promised kept: Set<String>) {
        promised.formUnion(kept)
        let denied = Set(asked.map(\.id)).subtracting(kept)
        forget { denied.contains($0.id) }
    }

    /// Counts these things as only copies from now on.
    private mutating func forget(where isDenied: (CacheUsage) -> Bool) {
        for index in report.records.indices where isDenied(report.records[index]) { report.records[index].keepers = [] }
    }
}

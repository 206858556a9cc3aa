internal import Interfaces

/// Decides when the linked targets of a bake get their responses; it does no I/O.
///
/// They get them together. Until then the client keeps their sessions open, from which another node can read their contexts.
/// If a step has run again meanwhile, the builds that have exported another run than the current one are repeated.
struct LinkedBuilds {
    /// The vertices that connect a build with others.
    struct Links {
        var inputs: Set<String> = []
        var results: Set<String> = []
    }

    enum Verdict: Hashable, Sendable { case respond, runAgain, fail }

    private struct Member {
        var links: Links = Links()
        /// Nil while it runs.
        var runs: [UsedRun]?
        var repeats: Int = 0
        /// The value of `rounds` at its last repeat.
        var round: Int = 0
    }

    /// One repeat is enough, unless another step runs again meanwhile.
    private static let repeatsMax: Int = 3

    private var members: [String: Member] = [:]
    /// The number of times that builds were repeated.
    private var rounds: Int = 0

    mutating func update(_ build: String, links: Links) { members[build, default: Member()].links = links }

    /// Records that a node has finished a build, and returns the verdicts that this allows.
    mutating func finished(_ build: String, with runs: [UsedRun]) -> [String: Verdict] {
        members[build, default: Member()].runs = runs
        return decide()
    }

    /// Forgets a build that has failed or has its response, and returns the verdicts that this allows.
    mutating func remove(_ build: String) -> [String: Verdict] {
        members.removeValue(forKey: build) == nil ? [:] : decide()
    }

    private mutating func decide() -> [String: Verdict] {
        var verdicts: [String: Verdict] = [:]
        var rest: Set<String> = Set(members.filter { $0.value.runs != nil }.keys)
        while let first = rest.min() {
            let group: [String] = group(of: first)
            rest.subtract(group)
            guard group.allSatisfy({ members[$0]?.runs != nil }) else { continue }
            let outdated: [String] = group.count > 1 ? outdated(in: group) : []
            if !outdated.isEmpty { rounds += 1 }
            for build in outdated {
                members[build]?.round = rounds
                verdicts[build] = members[build]?.repeats == Self.repeatsMax ? .fail : .runAgain
                members[build]?.repeats += 1
                members[build]?.runs = nil
            }
            for build in group where outdated.isEmpty {
                verdicts[build] = .respond
                members[build] = nil
            }
        }
        return verdicts
    }

    /// Returns the builds that are linked with one, directly or through others, and itself.
    private func group(of build: String) -> [String] {
        var group: [String] = [build]
        var next: Int = 0
        while next < group.count, let own = members[group[next]]?.links {
            next += 1
            group +=
                members.filter { name, other in
                    (!own.inputs.isDisjoint(with: other.links.results)
                        || !own.results.isDisjoint(with: other.links.inputs))
                        && !group.contains(name)
                }.keys
        }
        return group
    }

    /// Returns the builds that lack the current run of a step about which two builds disagree.
    ///
    /// That is the run that the last repeat has got, or else the latest one: when the holder of a lost result returns,
    /// the cluster keeps the earlier run. Only the runs of the same result can disagree, because a cache hit by content
    /// has those of another build.
    private func outdated(in group: [String]) -> [String] {
        let all: [(round: Int, run: UsedRun)] = group.compactMap { members[$0] }.flatMap { member in
            (member.runs ?? []).map { (member.round, $0) }
        }
        var current: [UInt64: (round: Int, id: UInt64)] = [:]
        for uses in Dictionary(grouping: all, by: { [$0.run.result, $0.run.step] }).values
        where uses.contains(where: { $0.run.id != uses[0].run.id }) {
            for (round, run) in uses where (round, run.id) > current[run.step] ?? (0, 0) {
                current[run.step] = (round, run.id)
            }
        }
        return group.filter { members[$0]?.runs?.contains { $0.id != current[$0.step]?.id ?? $0.id } == true }
    }
}

internal import Interfaces

/// Decides when the linked targets of a bake get their responses; it does no I/O.
///
/// They get them together. Until then the client keeps their sessions open, from which another node can read their contexts.
/// If a step has run again meanwhile, the builds that have exported its earlier run are repeated.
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
    }

    /// One repeat is enough, unless another step runs again meanwhile.
    private static let repeatsMax: Int = 3

    private var members: [String: Member] = [:]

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
            for build in outdated {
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

    /// Returns the builds that have an earlier run of a step about which two builds disagree.
    ///
    /// Only the runs of the same result can disagree, because a cache hit by content has those of another build.
    private func outdated(in group: [String]) -> [String] {
        let all: [UsedRun] = group.flatMap { members[$0]?.runs ?? [] }
        var newest: [UInt64: UInt64] = [:]
        for runs in Dictionary(grouping: all, by: { [$0.result, $0.step] }).values
        where runs.contains(where: { $0.id != runs[0].id }) {
            for run in runs { newest[run.step] = max(newest[run.step] ?? 0, run.id) }
        }
        return group.filter { members[$0]?.runs?.contains { $0.id < newest[$0.step] ?? 0 } == true }
    }
}

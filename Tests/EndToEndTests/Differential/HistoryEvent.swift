internal import RegistryFixtures

/// A kind of event that the histories of a differential test must contain.
struct HistoryEvent: Hashable, Comparable, Sendable, CustomStringConvertible {
    let description: String

    /// Events that only a run can show.
    static let stepOnChosenNode = HistoryEvent("a step on the chosen node")
    static let readDenied = HistoryEvent("a read that is denied")
    static let readAllowed = HistoryEvent("a read that is allowed")

    /// The seeds whose histories stand for all that a generator can make; the rarest event is in one of twenty.
    static let sampleSeeds: ClosedRange<UInt64> = 1...300

    init(_ description: String) { self.description = description }

    /// An enum case without its associated values, so that a new case is a new event; nil without a value.
    init?(_ subject: String, caseOf value: (some Any)?) {
        guard let value else { return nil }
        description = "\(subject) \(Mirror(reflecting: value).children.first?.label ?? "\(value)")"
    }

    init?(_ description: String, if occurs: Bool) {
        guard occurs else { return nil }
        self.description = description
    }

    static func < (left: HistoryEvent, right: HistoryEvent) -> Bool { left.description < right.description }
}

extension History {
    /// The events of the rounds and the team's builds, and of the stages that those need.
    var events: Set<HistoryEvent> {
        var events: [HistoryEvent?] = []
        for round in rounds {
            events.append(HistoryEvent("bucket", caseOf: round.bucketEvent))
            events.append(HistoryEvent("prune of", caseOf: round.prune))
            events.append(HistoryEvent("concurrent builds", if: round.builds.count > 1))
            events.append(HistoryEvent("a failing step", if: !round.failing.isEmpty))
            events.append(HistoryEvent("a frozen node", if: round.freeze != nil))
        }
        for build in hostileBuilds {
            let isChild = build.scope.hasPrefix(teamScope)
            events.append(HistoryEvent("a hostile \(isChild ? "child" : "sibling") of scope '\(teamScope)'"))
        }
        for build in builds {
            let flag = build.uncached.count == stages.count ? "--no-cache" : "--no-cache-filter"
            events.append(HistoryEvent(flag, if: !build.uncached.isEmpty))
            events.append(HistoryEvent("an edit", if: !build.revisions.isEmpty))
            events.append(HistoryEvent("placement by the scheduler", if: build.placement.isEmpty))
            events.append(HistoryEvent("import of", caseOf: builds.first { $0.id == build.cacheFrom }?.cacheTo))
            for stage in stages(neededBy: build.target) {
                events.append(HistoryEvent("FROM", caseOf: stage.base))
                events += stage.instructions.map { HistoryEvent("instruction", caseOf: $0.operation) }
                for case .run(let output, let mount) in stage.instructions.map(\.operation) {
                    events.append(HistoryEvent("output", caseOf: output))
                    events.append(HistoryEvent("mount", caseOf: mount?.sharing))
                    events.append(HistoryEvent("a deletion in a mount", if: mount?.deletes == true))
                }
            }
        }
        return Set(events.compactMap(\.self))
    }
}

extension ReadHistory {
    /// The team's sources, and the ways in which other clients try to read what it made of them.
    var events: Set<HistoryEvent> {
        var events: [HistoryEvent?] = []
        for build in builds where build.client == .team {
            events.append(HistoryEvent("input", caseOf: build.recipe.input))
            guard case .source(let kind) = build.recipe.input else { continue }
            events.append(HistoryEvent("source", caseOf: kind))
            if kind.isImage { events.append(HistoryEvent("image as", caseOf: build.recipe.imageUse)) }
        }
        for build in builds where build.client != .team {
            events.append(HistoryEvent("client", caseOf: build.client))
            events.append(HistoryEvent("a read of a saved image", if: build.recipe.saved != nil))
            events.append(HistoryEvent("a read of a mount", if: build.recipe.mount != nil))
            events.append(HistoryEvent("a read by a cache export", if: build.exportsCache))
        }
        return Set(events.compactMap(\.self))
    }
}

extension TreeHistory {
    /// The faults, and the kinds of builds.
    var events: Set<HistoryEvent> {
        var events: [HistoryEvent?] = []
        for round in rounds {
            events += [round.fault, round.concurrentFault].map { HistoryEvent("fault", caseOf: $0) }
            events.append(HistoryEvent("concurrent builds", if: round.builds.count > 1))
            for build in round.builds {
                events.append(HistoryEvent("client", caseOf: build.client))
                events.append(HistoryEvent("runner " + build.runner.filter(\.isLetter)))
                events.append(HistoryEvent("a step on another node", if: build.executor ?? build.node != build.node))
                events.append(HistoryEvent("--no-cache", if: !build.usesCache))
            }
        }
        return Set(events.compactMap(\.self))
    }
}

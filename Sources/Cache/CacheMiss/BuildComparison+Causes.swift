extension BuildComparison {
    /// Reasons that have made the same steps run.
    package struct Cause: Sendable {
        package var reasons: [CacheMissReason]
        package let steps: [Int]
    }

    /// Returns each reason once, with all steps that it explains, in the order of their first steps.
    package func causes(ofSteps steps: some Sequence<Int>) -> [Cause] {
        var (order, affected): ([CacheMissReason], [CacheMissReason: [Int]]) = ([], [:])
        for step in steps {
            for var reason in reasons(ofStep: step).reasons {
                // A cause is about the whole build, so the step that has the change matters only if it is the subject.
                let isOwn: Bool = [.command, .step, .option, .mount].contains(reason.kind)
                reason.origin = isOwn ? (reason.origin.isEmpty ? name(ofStep: step) : reason.origin) : ""
                if affected[reason] == nil { order.append(reason) }
                if affected[reason]?.last != step { affected[reason, default: []].append(step) }
            }
        }
        var (causes, places): ([Cause], [[Int]: Int]) = ([], [:])
        for reason in order {
            let steps: [Int] = affected[reason] ?? []
            if let place = places[steps] {
                causes[place].reasons.append(reason)
            } else {
                places[steps] = causes.count
                causes.append(Cause(reasons: [reason], steps: steps))
            }
        }
        return causes
    }
}

/// Checks that no build depends on anything that was written outside its own scope and its ancestors.
///
/// The outputs of hostile executions are all different, so each file shows the scope that wrote it. That hostile builds
/// cause no executions or failures in the team's builds follows from `BuilderModel`, which does not know of them.
struct ScopeModel {
    let history: History
    let trace: Trace

    func check(round: Int) throws(Violation) {
        for execution in trace.executions + trace.hostileExecutions where execution.round == round {
            let writers = execution.action.input.values.compactMap(writer) + execution.mount.values.map(scope)
            try check(writers, areReadableIn: scope(of: execution.id), by: "e\(execution.id)", round)
        }
        for build in history.rounds[round].builds + history.rounds[round].hostileBuilds {
            if case .succeeded(let output) = trace.outcomes[build.id] {
                try check(output.values.compactMap(writer), areReadableIn: build.scope, by: "build \(build.id)", round)
            } else if build.scope != history.teamScope,
                !trace.hostileExecutions.contains(where: { $0.fails && $0.round == round && $0.scope == build.scope })
            {
                let detail = "build \(build.id) failed although no step of its scope did"
                throw Violation(requirement: .scopes, round: round, detail: detail)
            }
        }
    }

    private func scope(of execution: Int) -> String {
        trace.hostileExecutions.first { $0.id == execution }?.scope ?? history.teamScope
    }

    /// The scope of the step that wrote a file; nil for a file of the context.
    private func writer(of content: String) -> String? {
        guard content.hasPrefix("i") else { return nil }
        return trace.hostileExecutions.first { $0.output == content }?.scope ?? history.teamScope
    }

    private func check(
        _ writers: [String], areReadableIn scope: String, by reader: String, _ round: Int
    ) throws(Violation) {
        for writer in writers where !scope.split(separator: "/").starts(with: writer.split(separator: "/")) {
            let detail = "\(reader) in scope '\(scope)' has a file of scope '\(writer)'"
            throw Violation(requirement: .scopes, round: round, detail: detail)
        }
    }
}

internal import GoFormats
internal import Interfaces
internal import Scheduler
internal import Solver

/// The priority, the limits and the constraints that a client gives its build; none is part of a cache key.
struct BuildLimits: Hashable, Sendable {
    var priority = BuildPriority.normal
    /// `RUN` steps of the build at once in the whole cluster; nil for no limit.
    var stepsMax: Int?
    /// Conditions on the labels of the nodes that run its `RUN` steps.
    var labels: [LabelConstraint] = []
    /// The time after which the build fails; nil for no limit.
    var timeout: Duration?

    init() {}

    /// Reads frontend options, or else build arguments, which are all that `docker buildx` can send.
    ///
    /// - Throws: `BuildError` for a value that means nothing.
    init(options: [String: String]) throws(BuildError) {
        func value(_ option: String, _ argument: String) -> (text: String, origin: String)? {
            if let text = options["peerbuild." + option], !text.isEmpty {
                return (text, "--\(option) (option peerbuild.\(option))")
            }
            guard let text = options["build-arg:" + argument], !text.isEmpty else { return nil }
            return (text, "build argument " + argument)
        }
        if let (text, origin) = value("priority", "PEERBUILD_PRIORITY") {
            guard let named = BuildPriority.allCases.first(where: { "\($0)" == text }) else {
                throw BuildError("\(origin): \"\(text)\" is no priority; use low, normal or high")
            }
            priority = named
        }
        if let (text, origin) = value("max-parallelism", "PEERBUILD_MAX_PARALLELISM") {
            guard let steps = Int(text), steps > 0 else {
                throw BuildError("\(origin): \"\(text)\" is no number of steps; use 1 or more, or leave it out")
            }
            stepsMax = steps
        }
        if let (text, origin) = value("constraint", "PEERBUILD_CONSTRAINT") {
            for part in text.split(separator: ",") {
                guard let label = LabelConstraint(flag: String(part)) else {
                    throw BuildError("\(origin): \"\(part)\" is not a constraint; use KEY=VALUE or KEY!=VALUE")
                }
                labels.append(label)
            }
        }
        if let (text, origin) = value("timeout", "PEERBUILD_TIMEOUT") {
            guard let duration = GoDuration.parse(text) else {
                throw BuildError("\(origin): \"\(text)\" is not a duration; use a value such as 90s, 30m or 1h30m")
            }
            timeout = duration > .zero ? duration : nil
        }
    }

    /// The terms of a step that several builds share: the highest priority, and the build with the widest limit.
    ///
    /// No build then waits for the terms of another one. Nil without builds.
    static func shared(by builds: [(id: BuildID, terms: BuildLimits)]) -> (id: BuildID, terms: BuildLimits)? {
        guard var widest = builds.max(by: { $0.terms.stepsMax ?? .max < $1.terms.stepsMax ?? .max }) else { return nil }
        widest.terms.priority = builds.map(\.terms.priority).max() ?? .normal
        return widest
    }
}

internal import Authorization
internal import ClusterModel
internal import GoFormats
internal import Interfaces
internal import Scheduler
internal import Solver

/// The limits and placement constraints that a client sets for its build; none is part of a cache key.
struct BuildLimits: Hashable, Sendable {
    /// The most concurrent `RUN` steps of the build in the whole cluster; nil for no limit.
    var stepsMax: Int?
    /// Conditions on the labels of the nodes that run its `RUN` steps.
    var labels: [LabelConstraint] = []
    /// The time after which the build fails; nil for no limit.
    var timeout: Duration?
    /// The maximum age of the cached results that it uses; zero for no limit.
    var cacheTTL = Duration.zero
    /// The limits that the operator has set for the build's cache scope.
    var scope = ScopeLimits()

    init() {}

    /// Reads the limits from the frontend attributes; see `BuildOption`.
    ///
    /// - Throws: `BuildError` for an invalid value.
    init(options: [String: String]) throws(BuildError) {
        if let option = BuildOption("max-parallelism", argument: "PEERBUILD_MAX_PARALLELISM", in: options) {
            guard let steps = Int(option.text), steps > 0 else {
                throw option.error("\"\(option.text)\" is not a number of steps; use 1 or more")
            }
            stepsMax = steps
        }
        if let option = BuildOption("constraint", argument: "PEERBUILD_CONSTRAINT", in: options) {
            for part in option.text.split(separator: ",") {
                guard let label = LabelConstraint(flag: String(part)) else {
                    throw option.error("\"\(part)\" is not a constraint; use KEY=VALUE or KEY!=VALUE")
                }
                labels.append(label)
            }
        }
        if let option = BuildOption("cache-ttl", argument: "PEERBUILD_CACHE_TTL", in: options) {
            guard let duration = GoDuration.parse(option.text), duration > .zero else {
                throw option.error(
                    "\"\(option.text)\" is not a positive duration; use a value such as 24h, or --no-cache")
            }
            cacheTTL = duration
        }
        if let option = BuildOption("timeout", argument: "PEERBUILD_TIMEOUT", in: options) {
            guard let duration = GoDuration.parse(option.text) else {
                throw option.error("\"\(option.text)\" is not a duration; use a value such as 90s, 30m or 1h30m")
            }
            timeout = duration > .zero ? duration : nil
        }
    }
}

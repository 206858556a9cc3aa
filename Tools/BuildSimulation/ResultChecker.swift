internal import CacheMap
internal import ClusterModel
internal import OCI
internal import Solver

/// Checks which results the steps and images of the build simulation are made of.
///
/// It knows the true origin of each layer, and reads neither lineages nor invalidation tables.
///
/// - `mixed`: no image contains, directly or indirectly, two results of the same key.
/// - `scope`: a build gets only results of its own scope and of its ancestors. Base images belong to no scope.
/// - `replaced`: a build that ignores the cache gets no cached result. Once it has returned, later builds in its scope
///   and the descendants get no result of its steps from before its start, and none that is built on one.
final class ResultChecker {
    /// The time that detecting a member and a few rounds of anti-entropy take; half of the periodic interval.
    private static let repairDelay = Duration.seconds(15)

    private unowned let cluster: BuildCluster
    /// The top layers of the images of builds that have ended but not returned.
    private var images: [BuildID: [Int]] = [:]
    /// For each key, the layers that have replaced its results, with the times at which their builds returned.
    private var replacements: [CacheKey: [(layer: BuildCluster.Layer, since: MonotonicInstant)]] = [:]
    /// Until this time, a node may lack an invalidation from the other side of a partition.
    private var repairedAt = MonotonicInstant.zero

    init(_ cluster: BuildCluster) { self.cluster = cluster }

    /// Records a partition that begins now and lasts this long.
    func partitioned(for duration: Duration) {
        repairedAt = max(repairedAt, cluster.now + duration + Self.repairDelay)
    }

    func runStarted(_ run: SimulatedRun) {
        for input in run.inputs { check(input, of: run.build, startedAt: run.buildStart) }
    }

    func buildSucceeded(_ build: BuildID, at coordinator: SimulatedNode, with image: Assignment.Input) {
        check(image, of: build, startedAt: coordinator.buildStarts[build] ?? .zero)
        let top = image.chain.layers.suffix(1).map(\.number)
        images[build] = top
        let layers = steps(below: top)
        if Set(layers.map(\.key)).count < layers.count {
            cluster.checker.violate("mixed: build \(build) contains two results of one key")
        }
    }

    /// A coordinator that has died may not have finished its broadcasts.
    func buildReturned(_ build: BuildID, from coordinator: SimulatedNode) {
        guard let top = images.removeValue(forKey: build), cluster.workload[build].ignoresCache, coordinator.isUp
        else { return }
        for layer in steps(below: top) { replacements[layer.key, default: []].append((layer, cluster.now)) }
    }

    /// Whether `--no-cache`, or a choice among the results of several scopes, may rightly make a key run again.
    func mayDifferFromEarlierRuns(_ run: SimulatedRun) -> Bool {
        let readable = run.scope.readable
        let isRefreshed = cluster.workload.builds.contains { build in
            build.ignoresCache && readable.contains(build.scope)
                && cluster.nodes.contains { $0.buildStarts[build.id] != nil }
        }
        let inputs = steps(below: run.inputs.compactMap { $0.chain.layers.last?.number })
        return isRefreshed
            || cluster.layers.contains { other in
                readable.contains(other.scope) && inputs.contains { $0.key == other.key && $0.scope != other.scope }
            }
    }

    private func check(_ snapshot: Assignment.Input, of id: BuildID, startedAt start: MonotonicInstant) {
        let build = cluster.workload[id]
        for layer in steps(below: snapshot.chain.layers.suffix(1).map(\.number)) {
            if !layer.scope.contains(build.scope) {
                cluster.checker.violate("scope: build \(id) in \(build.scope) gets a result of \(layer.scope)")
            }
            if build.ignoresCache, layer.replacesBefore == nil {
                cluster.checker.violate("replaced: build \(id) ignores the cache, but gets a result of \(layer.key)")
            }
        }
        // The nodes that have an invalidation may die before the others get it.
        let mayBeLost = cluster.hasFault(of: [.split, .reset]) && cluster.hasFault(of: [.kill, .drain])
        guard start > repairedAt, !mayBeLost else { return }
        // Files that a step only reads count by content, so the results that they came from stay out of this.
        for layer in snapshot.chain.layers.map({ cluster.layers[$0.number] }) {
            for (newer, since) in replacements[layer.key] ?? []
            where since < start && newer.scope.contains(build.scope) && layer.madeAt < newer.replacesBefore ?? .zero {
                cluster.checker.violate("replaced: build \(id) gets the result of \(layer.key) from before --no-cache")
            }
        }
    }

    /// Returns these layers and all that went into them, without base images.
    private func steps(below tops: [Int]) -> [BuildCluster.Layer] {
        var (seen, rest) = (Set<Int>(), tops)
        while let next = rest.popLast() { if seen.insert(next).inserted { rest += cluster.layers[next].inputs } }
        return seen.sorted().map { cluster.layers[$0] }.filter { $0.parent != nil }
    }
}

internal import CacheMap
package import ClusterModel
internal import LLB
internal import OCI

/// Recovery from lost nodes and lost results.
extension Solver {
    mutating func lost(_ id: VertexID, on node: PeerID) {
        // A report about an earlier attempt may arrive after the vertex was placed elsewhere.
        guard live[id]?.state == .running(on: node) else { return }
        exclude(node, from: id)
        guard let vertex = live[id], vertex.excluded.count - vertex.refusals.count < Self.executorsLostMax else {
            return fail(
                id, VertexFailure("the step lost \(Self.executorsLostMax) executors in a row; check those nodes' logs"))
        }
        resume(id, in: .awaitingInputs)
    }

    mutating func exclude(_ node: PeerID, from id: VertexID) {
        live[id]?.excluded.append(node)
        if let segment = live[id]?.segment, segmentNodes[segment] == node { segmentNodes[segment] = nil }
    }

    mutating func nodeLost(_ node: PeerID) {
        segmentNodes = segmentNodes.filter { $0.value != node }
        // Fast path: in a large cluster most losses affect no vertex here.
        let isTouched = live.values.indices.contains {
            live.values[$0].state == .running(on: node)
                || live.values[$0].inferredResult?.holders.contains(.node(node)) == true
                || live.values[$0].result?.holders.contains(.node(node)) == true
        }
        for id in isTouched ? order : [] {
            if live[id]?.state == .running(on: node) {
                effects.append(.cancel(id))
                lost(id, on: node)
            }
            live[id]?.inferredResult?.holders.removeAll { $0 == .node(node) }
            guard live[id]?.result?.holders.contains(.node(node)) == true else { continue }
            live[id]?.result?.holders.removeAll { $0 == .node(node) }
            if live[id]?.result?.holders.isEmpty == true { forgetResult(of: id) }
        }
    }

    mutating func inputLost(_ id: VertexID, _ input: Int) {
        // The index comes from another node and may be invalid.
        guard let vertex = live[id], vertex.inputs.indices.contains(input) else { return }
        let edge = vertex.inputs[input]
        switch vertex.state {
        case .running: live[id]?.state = .awaitingInputs
        case .digesting: live[id]?.state = .awaitingContent
        default: return
        }
        if vertex.inputVersions.indices.contains(input), vertex.inputVersions[input] == live[edge.vertex]?.resultVersion
        {
            loseResult(of: edge.vertex)
        }
        queue.append(id)
    }

    mutating func resultLost(_ edge: Edge, of build: BuildID) {
        for id in order where id.digest == edge.vertex && live[id]?.builds.contains(build) == true {
            loseResult(of: id)
        }
    }

    /// Discards a result that its live holders failed to deliver, and stops trusting those holders for it.
    private mutating func loseResult(of id: VertexID) {
        guard let vertex = live[id], vertex.state == .done else { return }
        precondition(
            vertex.resultsLost <= Self.resultsLostMax, "\(id.digest) is rebuilt after \(vertex.resultsLost) losses")
        live[id]?.failedHolders += (vertex.result?.holders ?? []).filter { !vertex.failedHolders.contains($0) }
        live[id]?.resultsLost += 1
        guard vertex.resultsLost < Self.resultsLostMax else {
            live[id]?.result = nil
            live[id]?.state = .awaitingInputs
            fail(id, VertexFailure("the nodes that built this result lost it repeatedly; check their logs"))
            return
        }
        forgetResult(of: id)
    }

    /// Discards a result that no node holds.
    ///
    /// Consumers that still need it cause it to be rebuilt.
    mutating func forgetResult(of id: VertexID) {
        guard live[id]?.state == .done else { return }
        restart(id)
        wakeConsumers(of: id)
    }

    /// Resets all descendants, including their keys, because the vertex's result has changed.
    mutating func forgetDescendants(of id: VertexID) {
        var (stack, seen) = (live[id]?.consumers ?? [], Set<VertexID>())
        while let next = stack.popLast() {
            guard seen.insert(next).inserted, let vertex = live[next] else { continue }
            stack += vertex.consumers
            switch vertex.state {
            case .failed: continue
            case .running, .lookingUp, .describing, .digesting: effects.append(.cancel(next))
            default: break
            }
            wakeDuplicates(of: next)
            if let key = vertex.key?.scoped(vertex.scope), uncachedRuns[key] == next { uncachedRuns[key] = nil }
            live[next] = vertex.reset
            live[next]?.ignoresDefinitionKey = vertex.dependsOnContent
            if targets.contains(where: { $0.edge.vertex == next }) { demandResult(next) }
        }
    }

    /// Applies invalidations to the live graph.
    ///
    /// After a refresh, running builds keep their results, and later builds do not share their vertices. After the
    /// revocation of a key, running builds rebuild the results.
    mutating func invalidated(_ invalidations: [Invalidation]) {
        let byKey = Dictionary(invalidations.map { ($0.key, $0) }) { $1 }
        func applying(to vertex: LiveVertex) -> [Invalidation] {
            guard let key = vertex.key else { return [] }
            let generation = vertex.anyResult?.lineage[key]?.generation ?? .min
            return vertex.scope.readable.compactMap { byKey[key.scoped($0)] }.filter { $0.generation > generation }
        }
        guard live.values.contains(where: { !applying(to: $0).isEmpty }) else { return }
        var stale: Set<CacheScope> = []
        for id in order {
            guard let vertex = live[id], case let entries = applying(to: vertex), !entries.isEmpty else { continue }
            guard entries.contains(where: { $0.reason == .revoked }) else {
                if !vertex.ignoresCache || vertex.result != nil { stale.insert(vertex.scope) }
                continue
            }
            rebuild(id)
        }
        for scope in stale { epochs[scope, default: 0] += 1 }
    }

    /// Forgets a vertex's run and all that was built on it; the shell must not accept its record again.
    mutating func rebuild(_ id: VertexID) {
        forgetResult(of: id)
        live[id]?.inferredResult = nil
        live[id]?.lazyResult = nil
        live[id]?.assumedRun = nil
        // A step that ignores the cache must not find its old run under its per-build key.
        if live[id]?.resultsLost == 0 { live[id]?.resultsLost = 1 }
        forgetDescendants(of: id)
    }

    mutating func restart(_ id: VertexID) {
        guard let vertex = live[id] else { return }
        let isOver = if case .failed = vertex.state { true } else { vertex.state == .done }
        precondition(isOver, "\(id.digest) restarted while it is \(vertex.state)")
        if let result = vertex.result, !vertex.isSource {
            live[id]?.inferredResult = VertexResult(outputs: result.outputs, holders: [], lineage: result.lineage)
        }
        live[id]?.result = nil
        live[id]?.isInherited = false
        live[id]?.isResultWanted = false
        live[id]?.isReported = false
        let fresh: LiveVertex.State = vertex.ignoresCache ? .awaitingInputs : .keyed
        live[id]?.state = vertex.key == nil || vertex.isSource ? .idle : fresh
        // Consumers demand a key only once, so the vertex has to be queued again here.
        if vertex.key == nil { queue.append(id) }
        if targets.contains(where: { $0.edge.vertex == id }) { demandResult(id) }
    }
}

extension FoundRecord {
    /// Returns the record without the given holders; nil if no holder is left.
    func without(_ failedHolders: [Holder]) -> FoundRecord? {
        guard !failedHolders.isEmpty else { return self }
        var rest = self
        rest.result.holders.removeAll(where: failedHolders.contains)
        return rest.result.holders.isEmpty ? nil : rest
    }
}

/// A failure of a vertex that is, or may be, caused by its node, so that another node is tried.
package struct Refusal: Hashable, Sendable {
    package var node: PeerID
    /// The node's name, for error messages.
    package var name: String
    package var failure: VertexFailure

    package init(node: PeerID, name: String, failure: VertexFailure) {
        self.node = node
        self.name = name
        self.failure = failure
    }

    /// Whether the node only lacks a device.
    fileprivate var isMissingDevice: Bool { failure.cause == .node(.device) }
}

/// Vertices that nodes refused.
extension Solver {
    /// After this many failures with an unclear cause, the vertex itself is considered at fault.
    package static let unclearFailuresMax = 2
    /// The number of nodes that may refuse a vertex; further attempts are not worth the wait.
    package static let refusalsMax = 8
    /// The number of nodes whose disks a vertex may fill.
    ///
    /// Each of them evicts its cache in the attempt.
    package static let disksFilledMax = 3
    /// The number of nodes that may refuse a vertex for lack of a device or of root.
    ///
    /// The node that has it may be the last one tried.
    package static let deviceRefusalsMax = 256

    mutating func refused(_ id: VertexID, _ refusal: Refusal) {
        guard let vertex = live[id], vertex.state == .running(on: refusal.node) else { return }
        precondition(
            vertex.refusals.count < Self.refusalsMax + Self.deviceRefusalsMax,
            "\(id.digest) runs after \(vertex.refusals.count) refusals")
        let refusals = vertex.refusals + [refusal]
        live[id]?.refusals = refusals
        exclude(refusal.node, from: id)
        let lacking = refusals.count(where: \.failure.cause.isMissingCapability)
        guard refusals.count - lacking < Self.refusalsMax,
            refusals.count(where: { $0.failure.cause == .unknown }) < Self.unclearFailuresMax,
            refusals.count(where: { $0.failure.cause == .node(.disk) }) < Self.disksFilledMax
        else { return fail(id, refusals.failure) }
        guard lacking < Self.deviceRefusalsMax else { return unplaceable(id) }
        resume(id, in: .awaitingInputs)
    }

    mutating func unplaceable(_ id: VertexID, _ reason: String? = nil) {
        guard let vertex = live[id], case .running = vertex.state else { return }
        let lacking = vertex.refusals.filter(\.isMissingDevice).map(\.node)
        guard vertex.requiresOptionalDevices else {
            var failure = vertex.refusals.failure
            if let reason { failure.message = vertex.refusals.isEmpty ? reason : "\(failure.message); \(reason)" }
            return fail(id, failure)
        }
        // No node has all the devices: run the step without the optional ones.
        live[id]?.skipsOptionalDevices = true
        live[id]?.refusals.removeAll(where: \.isMissingDevice)
        live[id]?.excluded.removeAll(where: lacking.contains)
        resume(id, in: .awaitingInputs)
    }
}

extension [Refusal] {
    /// The first failure, extended with the nodes that refused and what each lacks.
    fileprivate var failure: VertexFailure {
        guard var failure = first?.failure else {
            return VertexFailure("no node is left to run the step; check the logs of the nodes that tried it")
        }
        var faults: [(fault: NodeFault, names: [String])] = []
        for refusal in self {
            guard case .node(let fault) = refusal.failure.cause else { continue }
            if let index = faults.firstIndex(where: { $0.fault == fault }) {
                faults[index].names.append(refusal.name)
            } else {
                faults.append((fault, [refusal.name]))
            }
        }
        if !faults.isEmpty {
            let reasons = faults.map { "\($0.names.joined(separator: ", ")): \($0.fault)" }
            failure.message += "; no node can run the step: " + reasons.joined(separator: "; ")
        } else if count > 1 {
            failure.message += " (the same step failed at " + map(\.name).joined(separator: " and ") + ")"
        }
        failure.cause = .work
        return failure
    }
}

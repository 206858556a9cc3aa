package import ClusterModel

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
        live[id]?.state = .awaitingInputs
        queue.append(id)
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
        live[id]?.state = .awaitingInputs
        queue.append(id)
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

internal import FoundationEssentials
internal import GoFormats
internal import LLB
internal import OCI
internal import SwiftProtobuf

/// The LLB graph in a predicate: numbered steps in topological order.
struct BuildSteps: Sendable, Encodable {
    struct Step: Sendable, Encodable {
        var id: String
        var op: JSONValue
        /// The inputs as `STEP:OUTPUT`, in the order of the op.
        var inputs: [String]
        /// The node that provided the result.
        ///
        /// Like `outcome`, this is a PeerBuild extension that other readers ignore.
        var node: String?
        var outcome: String?
        var resourceUsage: ResourceUsage?
    }

    var llbDefinition: [Step] = []
    var digestMapping: [String: String] = [:]

    /// Returns the step ID of a vertex.
    func step(of vertex: Digest) -> String? { digestMapping[vertex.description] }

    /// Numbers the steps of a definition.
    ///
    /// Throws `ProvenanceError.unreadable` for an invalid graph.
    init(
        _ definition: Pb_Definition, placements: [Digest: BuildInvocation.StepPlacement] = [:],
        usages: [Digest: ResourceUsage] = [:]
    ) throws(ProvenanceError) {
        guard let last = definition.def.last else { return }
        let graph: DefinitionGraph
        do { graph = try DefinitionGraph(definition) } catch { throw .unreadable("\(error)") }
        guard let target = graph.target else { return }
        let order = Self.order(from: target.vertex, in: graph)
        for (index, vertex) in order.enumerated() { digestMapping[vertex.digest.description] = "step\(index)" }
        for (index, vertex) in order.enumerated() {
            try add(vertex.operation, vertex.inputs, placements[vertex.digest])
            llbDefinition[index].resourceUsage = usages[vertex.digest]
        }
        // The terminal op, which only points to the result.
        digestMapping[Digest.of(last).description] = "step\(order.count)"
        try add(Pb_Op(), [target], nil)
    }

    private mutating func add(
        _ operation: Pb_Op, _ inputs: [Edge], _ placement: BuildInvocation.StepPlacement?
    ) throws(ProvenanceError) {
        let names = inputs.map { "\(digestMapping[$0.vertex.description] ?? ""):\($0.output)" }
        let op = try OperationJSON.node(operation)
        llbDefinition.append(
            Step(
                id: "step\(llbDefinition.count)", op: op, inputs: names, node: placement?.node,
                outcome: placement?.outcome))
    }

    /// Returns the target and its dependencies in topological order.
    private static func order(from target: Digest, in graph: DefinitionGraph) -> [Vertex] {
        var order: [Vertex] = []
        var seen: Set<Digest> = []
        // Iterate, because a deep graph would overflow the thread's stack.
        var stack: [(digest: Digest, isOpen: Bool)] = [(target, false)]
        while let (digest, isOpen) = stack.popLast() {
            guard let vertex = graph.vertex(digest) else { continue }
            if isOpen {
                order.append(vertex)
            } else if seen.insert(digest).inserted {
                stack.append((digest, true))
                for input in vertex.inputs.reversed() where !seen.contains(input.vertex) {
                    stack.append((input.vertex, false))
                }
            }
        }
        return order
    }
}

/// The source files of a graph, and the locations in them that produced each step.
struct SourceMap: Sendable, Encodable {
    struct File: Sendable, Encodable {
        var filename: String
        var language: String?
        /// The file's content in base64.
        var data: String
        /// The steps that loaded the file itself.
        var llbDefinition: [BuildSteps.Step]?
        var digestMapping: [String: String]?
    }

    var infos: [File] = []
    var locations: [String: JSONValue] = [:]

    /// Returns nil if the graph has no source files.
    init?(_ definition: Pb_Definition, steps: BuildSteps) throws(ProvenanceError) {
        guard !definition.source.infos.isEmpty else { return nil }
        for info in definition.source.infos {
            let origin = try BuildSteps(info.definition)
            infos.append(
                File(
                    filename: info.filename, language: info.language.nonEmpty, data: info.data.base64EncodedString(),
                    llbDefinition: origin.llbDefinition.nonEmpty, digestMapping: origin.digestMapping.nonEmpty))
        }
        for (vertex, placements) in definition.source.locations {
            guard let step = steps.digestMapping[vertex] else { continue }
            locations[step] = try OperationJSON.node(of: placements)
        }
    }
}

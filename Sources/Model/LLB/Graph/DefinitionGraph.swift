package import OCI
internal import SwiftProtobuf

/// A validated definition: its vertices in topological order and its result edge.
package struct DefinitionGraph: Sendable {
    /// The maximum number of ops, which bounds the memory that a client can make a node use.
    package static let verticesMax = 100_000

    /// The vertices in the order received, with inputs before their users.
    package private(set) var vertices: [Vertex] = []
    /// The result; nil for the empty definition, which is scratch.
    package private(set) var target: Edge?
    /// The source file locations of the vertices.
    package let source: Pb_Source

    /// The most outputs of an op; a result is an array that reaches to the highest output in use.
    private static let outputsMax = 1_024
    /// The most locations per vertex; an error repeats the source file for each.
    private static let locationsMax = 16

    private var positions: [Digest: Int] = [:]

    /// Returns the vertex with this digest, or nil if it is not in the graph.
    package func vertex(_ digest: Digest) -> Vertex? { positions[digest].map { vertices[$0] } }

    /// Changes the sources, which keep their digests; all builds that share a vertex must make the same change.
    package mutating func changeSources(_ change: (Pb_SourceOp) -> Pb_SourceOp) {
        for index in vertices.indices {
            if case .source(let source)? = vertices[index].operation.op {
                vertices[index].operation.source = change(source)
            }
        }
    }

    /// The same graph, in which every vertex but the sources ignores the cache.
    package var ignoringCache: DefinitionGraph {
        var graph = self
        for index in vertices.indices {
            if case .source? = vertices[index].operation.op { continue }
            graph.vertices[index].metadata.ignoreCache = true
        }
        return graph
    }

    /// Decodes and validates a definition.
    ///
    /// Digests are computed over the received bytes.
    package init(_ definition: Pb_Definition) throws(DefinitionError) {
        source = definition.source
        guard let last = definition.def.last else { return }
        let count = definition.def.count
        guard count >= 2 else { throw DefinitionError("invalid LLB with \(count) vertexes") }
        guard count <= Self.verticesMax else {
            throw DefinitionError("invalid LLB with \(count) vertexes: at most \(Self.verticesMax) are allowed")
        }
        for bytes in definition.def.dropLast() {
            let vertex = try Self.decode([UInt8](bytes), metadata: definition.metadata)
            for input in vertex.inputs where positions[input.vertex] == nil {
                throw DefinitionError("invalid LLB: op \(vertex.digest) has the unknown input \(input.vertex)")
            }
            guard positions[vertex.digest] == nil else { continue }
            try OperationValidator.check(vertex.operation, inputs: vertex.inputs.count, name: "\(vertex.digest)")
            positions[vertex.digest] = vertices.count
            vertices.append(vertex)
        }
        let terminal = try Self.decode([UInt8](last), metadata: [:])
        guard terminal.operation.op == nil, terminal.inputs.count == 1, let target = terminal.inputs.first else {
            throw DefinitionError("invalid LLB: the last op must have one input and no operation")
        }
        guard positions[target.vertex] != nil else {
            throw DefinitionError("invalid LLB: the result \(target.vertex) is not among the ops")
        }
        self.target = target
    }

    private static func decode(
        _ bytes: [UInt8], metadata: [String: Pb_OpMetadata]
    ) throws(DefinitionError) -> Vertex {
        let digest = Digest.of(bytes)
        let operation: Pb_Op
        do {
            operation = try Pb_Op(serializedBytes: bytes)
        } catch {
            throw DefinitionError("invalid LLB: op \(digest) cannot be decoded: \(error)")
        }
        var inputs: [Edge] = []
        for input in operation.inputs {
            guard let from = Digest(input.digest) else {
                throw DefinitionError(
                    "invalid LLB: op \(digest) has the input \"\(input.digest)\", which is not a sha256 digest")
            }
            guard let index = Int(exactly: input.index), (0..<outputsMax).contains(index) else {
                throw DefinitionError("invalid LLB: op \(digest) takes output \(input.index) of \(from)")
            }
            inputs.append(Edge(vertex: from, output: index))
        }
        return Vertex(
            digest: digest, bytes: bytes, operation: operation, inputs: inputs,
            metadata: metadata[digest.description] ?? Pb_OpMetadata())
    }

    /// An upper bound of the number of ancestors of each vertex, summed over all vertices.
    package var ancestorCountBound: Int {
        var bounds: [Int] = []
        for vertex in vertices {
            let inputs = Set(vertex.inputs.compactMap { positions[$0.vertex] })
            bounds.append(min(bounds.count, inputs.reduce(0) { $0 + 1 + bounds[$1] }))
        }
        return bounds.reduce(0, +)
    }

    /// Returns the first source file locations of `vertex`.
    package func locations(of vertex: Digest) -> [(info: Pb_SourceInfo, ranges: [Pb_Range])] {
        guard let found = source.locations[vertex.description] else { return [] }
        return found.locations.prefix(Self.locationsMax).compactMap { location in
            let index = Int(location.sourceIndex)
            guard source.infos.indices.contains(index), !location.ranges.isEmpty else { return nil }
            return (source.infos[index], location.ranges)
        }
    }
}

/// A definition that is invalid, or cannot be imported or marshalled.
package struct DefinitionError: Error, Hashable, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}

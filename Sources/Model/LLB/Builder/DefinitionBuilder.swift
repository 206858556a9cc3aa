internal import FoundationEssentials
package import OCI
internal import SwiftProtobuf

/// Builds LLB graphs and marshals them as BuildKit's clients do.
///
/// Vertices are numbered in insertion order, so inputs precede their users and the output is deterministic. Nothing is
/// encoded before `definition(of:)`, so a source can still be updated. The build context needs that: its paths are
/// known only after the last instruction.
package struct DefinitionBuilder: Sendable {
    /// One output of a vertex of this builder.
    package struct Edge: Hashable, Sendable {
        /// Number of the vertex in its builder.
        package let vertex: Int
        package let output: Int64

        /// Returns another output of the same vertex, such as a second writable mount.
        package func output(_ number: Int64) -> Edge { Edge(vertex: vertex, output: number) }
    }

    private enum Body: Sendable {
        case op(Pb_Op.OneOf_Op, Platform?)
        /// An op that arrived encoded.
        ///
        /// It keeps its bytes, and therefore its digest.
        case encoded([UInt8])
    }

    private struct Vertex: Sendable {
        var body: Body
        var inputs: [Edge]
        var metadata: Pb_OpMetadata
        var locations: [Pb_Location]
    }

    private var vertices: [Vertex] = []
    private var infos: [Pb_SourceInfo] = []

    package init() {}

    /// Registers a source file and returns the index that locations refer to.
    package mutating func addSourceFile(_ info: Pb_SourceInfo) -> Int32 {
        infos.append(info)
        return Int32(infos.count - 1)
    }

    /// Adds an op and returns its first output.
    ///
    /// `platform` must be nil where BuildKit omits it: for file, merge, diff and most source ops.
    package mutating func add(
        _ op: Pb_Op.OneOf_Op, inputs: [Edge] = [], platform: Platform? = nil, metadata: Pb_OpMetadata = Pb_OpMetadata(),
        locations: [Pb_Location] = []
    ) -> Edge {
        vertices.append(Vertex(body: .op(op, platform), inputs: inputs, metadata: metadata, locations: locations))
        return Edge(vertex: vertices.count - 1, output: 0)
    }

    /// Changes the attributes of a source vertex.
    ///
    /// Has no effect on other vertices.
    package mutating func updateSource(_ edge: Edge, _ change: (inout [String: String]) -> Void) {
        guard case .op(.source(var source), let platform) = vertices[edge.vertex].body else { return }
        change(&source.attrs)
        vertices[edge.vertex].body = .op(.source(source), platform)
    }

    /// Imports a marshalled definition without re-encoding it.
    ///
    /// Returns nil for scratch.
    package mutating func add(_ definition: Pb_Definition) throws(DefinitionError) -> Edge? {
        guard let last = definition.def.last else { return nil }
        var edges: [String: Int] = [:]
        for bytes in definition.def.dropLast() {
            let raw = [UInt8](bytes)
            let op = try Self.decode(raw)
            let digest = Digest.of(raw).description
            var inputs: [Edge] = []
            for input in op.inputs { inputs.append(try Self.edge(of: input, in: edges)) }
            vertices.append(
                Vertex(
                    body: .encoded(raw), inputs: inputs, metadata: definition.metadata[digest] ?? Pb_OpMetadata(),
                    locations: []))
            edges[digest] = vertices.count - 1
        }
        let terminal = try Self.decode([UInt8](last))
        guard terminal.op == nil, terminal.inputs.count == 1 else {
            throw DefinitionError(
                "the last op of a definition must have 1 input and no body, it has \(terminal.inputs.count) inputs")
        }
        return try Self.edge(of: terminal.inputs[0], in: edges)
    }

    private static func edge(
        of input: Pb_Input, in edges: [String: Int]
    ) throws(DefinitionError) -> Edge {
        guard let vertex = edges[input.digest], input.index >= 0 else {
            throw DefinitionError("an op refers to input \(input.digest), which does not precede it")
        }
        return Edge(vertex: vertex, output: input.index)
    }

    /// Decodes one element of a definition's `def`.
    package static func decode(_ bytes: [UInt8]) throws(DefinitionError) -> Pb_Op {
        do { return try Pb_Op(serializedBytes: bytes) } catch {
            throw DefinitionError("an op of the definition cannot be decoded: \(error)")
        }
    }

    /// Marshals `edge` and its dependencies in topological order, followed by a terminal op.
    ///
    /// A nil edge is scratch, which is the empty definition.
    package func definition(of edge: Edge?) throws(DefinitionError) -> Pb_Definition {
        var result = Pb_Definition()
        guard let edge else { return result }
        let needed = reachable(from: edge)
        var digests: [Int: String] = [:]
        var source = Pb_Source()
        source.infos = infos
        for index in vertices.indices where needed[index] {
            let vertex = vertices[index]
            let bytes = try encode(vertex, digests: digests)
            let digest = Digest.of(bytes).description
            digests[index] = digest
            // Equal ops become one vertex, with the first one's metadata and the locations of all.
            if result.metadata[digest] == nil {
                result.def.append(Data(bytes))
                result.metadata[digest] = described(vertex)
            }
            // BuildKit's clients list the latest location first.
            source.locations[digest, default: Pb_Locations()].locations.insert(contentsOf: vertex.locations, at: 0)
        }
        let terminal = try Self.serialize(.with { $0.inputs = [input(edge, digests: digests)] })
        result.def.append(Data(terminal))
        let caps = [LLBCapability.constraints: true, LLBCapability.platform: true]
        result.metadata[Digest.of(terminal).description] = .with { $0.caps = caps }
        result.source = source
        return result
    }

    /// Returns the digest that the vertex of `edge` has in a definition.
    package func digest(of edge: Edge) throws(DefinitionError) -> Digest {
        // The vertex comes after all its dependencies, and before the terminal op.
        Digest.of(try definition(of: edge).def.dropLast().last ?? Data())
    }

    private func reachable(from edge: Edge) -> [Bool] {
        var needed = [Bool](repeating: false, count: vertices.count)
        needed[edge.vertex] = true
        // Inputs precede their users, so one backward pass finds all of them.
        for index in vertices.indices.reversed() where needed[index] {
            for input in vertices[index].inputs { needed[input.vertex] = true }
        }
        return needed
    }

    private func described(_ vertex: Vertex) -> Pb_OpMetadata {
        var metadata = vertex.metadata
        if case .op(let op, _) = vertex.body {
            for name in LLBCapability.needed(by: op, metadata: metadata) { metadata.caps[name] = true }
        }
        return metadata
    }

    private func encode(_ vertex: Vertex, digests: [Int: String]) throws(DefinitionError) -> [UInt8] {
        switch vertex.body {
        case .encoded(let bytes): return bytes
        case .op(let body, let platform):
            var frame = Pb_Op()
            frame.inputs = vertex.inputs.map { input($0, digests: digests) }
            if let platform { frame.platform = Self.message(platform) }
            frame.constraints = Pb_WorkerConstraints()
            frame.op = body
            return try Self.encode(frame)
        }
    }

    /// Marshals an op exactly as BuildKit's Go clients do, so that equal ops have equal digests.
    static func encode(_ op: Pb_Op) throws(DefinitionError) -> [UInt8] {
        // Go's deterministic encoder writes members of a oneof after all other fields.
        var (frame, core) = (op, Pb_Op())
        core.op = op.op
        frame.op = nil
        return try serialize(frame) + serialize(core)
    }

    private func input(_ edge: Edge, digests: [Int: String]) -> Pb_Input {
        var input = Pb_Input()
        input.digest = digests[edge.vertex] ?? ""
        input.index = edge.output
        return input
    }

    private static func message(_ platform: Platform) -> Pb_Platform {
        var message = Pb_Platform()
        message.os = platform.os
        message.architecture = platform.architecture
        message.variant = platform.variant ?? ""
        message.osversion = platform.osVersion ?? ""
        message.osfeatures = platform.osFeatures ?? []
        return message
    }

    private static func serialize(_ op: Pb_Op) throws(DefinitionError) -> [UInt8] {
        var options = BinaryEncodingOptions()
        options.useDeterministicOrdering = true
        do { return try op.serializedBytes(options: options) } catch {
            throw DefinitionError("an op cannot be encoded: \(error)")
        }
    }
}

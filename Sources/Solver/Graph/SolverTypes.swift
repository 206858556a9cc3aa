package import CacheMap
package import ClusterModel
package import OCI
package import Transfer

/// Identifies a live vertex.
///
/// Equal work of different builds has the same id, unless the builds must not share it.
package struct VertexID: Hashable, Sendable {
    package var digest: Digest
    /// The restrictions on who may share the vertex, one per line: a cache scope, a session whose local files it reads,
    /// or builds that ignore the cache.
    ///
    /// Empty if all builds may share it.
    package var salt: String

    package init(digest: Digest, salt: String = "") {
        self.digest = digest
        self.salt = salt
    }
}

/// One output of a live vertex.
package struct LiveEdge: Hashable, Sendable {
    package var vertex: VertexID
    package var output: Int

    package init(vertex: VertexID, output: Int) {
        self.vertex = vertex
        self.output = output
    }

    /// The failure for a graph that names an output which the operation does not have.
    var missing: VertexFailure {
        VertexFailure("invalid LLB: op \(vertex.digest) has no output \(output); correct the frontend that made it")
    }
}

/// The result of a vertex.
package struct VertexResult: Hashable, Sendable {
    /// One snapshot per output; nil where the op has no such output.
    package var outputs: [LayerChain?]
    /// The places known to have all layers, in order of preference.
    package var holders: [Holder]
    /// The runs from which the result derives.
    package var lineage: Lineage

    package init(outputs: [LayerChain?], holders: [Holder], lineage: Lineage = Lineage()) {
        self.outputs = outputs
        self.holders = holders
        self.lineage = lineage
    }

    /// Returns the snapshot of an outgoing edge; nil if there is none.
    func tree(of edge: LiveEdge) -> LayerChain? { outputs.indices.contains(edge.output) ? outputs[edge.output] : nil }

    /// Returns the snapshot of an output with its holders; nil if there is none.
    package func input(_ output: Int) -> Assignment.Input? {
        guard outputs.indices.contains(output), let chain = outputs[output] else { return nil }
        return Assignment.Input(chain: chain, holders: holders)
    }
}

/// A cache record that a lookup has confirmed.
package struct FoundRecord: Hashable, Sendable {
    package var canonicalKey: CacheKey
    package var result: VertexResult
    /// For an alias: the runs whose files the step read.
    ///
    /// The alias is only valid for these.
    package var reads: Lineage
    /// The scope that holds the record.
    package var scope: CacheScope
    /// `CacheRecord.sourceMark` of a record that is about to be stored; it is never sent.
    package var sourceMark: AccessMark?

    package init(canonicalKey: CacheKey, result: VertexResult, reads: Lineage = Lineage(), scope: CacheScope = .root) {
        self.scope = scope
        self.canonicalKey = canonicalKey
        self.result = result
        self.reads = reads
    }

    /// A record without a result, for a step that an imported result derives from.
    ///
    /// It lets later builds derive the key of the imported result, and keeps them from starting the step speculatively.
    package init(keyOnly key: CacheKey, lineage: Lineage, scope: CacheScope = .root) {
        self.init(canonicalKey: key, result: VertexResult(outputs: [nil], holders: [], lineage: lineage), scope: scope)
    }

    /// The key under which the record is stored and announced.
    package var scopedKey: CacheKey { canonicalKey.scoped(scope) }

    /// Whether the record has no result, and only states that the key is its step's canonical one.
    package var isKeyOnly: Bool { result.outputs == [nil] }

    /// All runs that the hit relies on.
    package var lineage: Lineage { Lineage(merging: [result.lineage, reads]) }
}

/// The way in which a vertex obtained its result.
package enum VertexOutcome: Hashable, Sendable {
    /// It ran on that node.
    case executed(on: PeerID)
    /// A cache hit at that holder.
    case cached(at: Holder)
    /// It was already running, or had just run, on that node for another requester.
    case merged(with: Holder)

    /// The place that has the result.
    package var holder: Holder {
        switch self {
        case .executed(let node): .node(node)
        case .cached(let holder), .merged(let holder): holder
        }
    }
}

/// Identifies a segment: a maximal chain of vertices with one consumer each, which is placed as a unit.
package struct SegmentID: Hashable, Sendable {
    package var number: Int

    package init(number: Int) { self.number = number }
}

/// A vertex whose inputs are available, ready to be placed and run.
package struct Assignment: Hashable, Sendable {
    package var vertex: VertexID
    package var segment: SegmentID
    /// The key that is claimed and recorded.
    package var key: CacheKey
    /// Further keys of the record: the definition key of a vertex that is keyed by content.
    package var aliases: [CacheKey]
    package var inputs: [Input]
    /// The node that runs this segment, once its first vertex was placed.
    package var node: PeerID?
    /// The nodes that were lost while they had this vertex, or refused it.
    package var excluded: [PeerID]
    /// The segment's vertices from this one on, for estimating their run time.
    package var rest: [VertexID]
    /// The available inputs of the segment's later vertices, which count as bytes to pull.
    package var secondaryInputs: [Input]
    /// Run even if a record exists.
    package var ignoresCache: Bool
    /// Whether a node that lacks an optional device must refuse the vertex.
    package var requiresOptionalDevices: Bool
    /// The runs that the result will derive from, besides its own.
    package var lineage = Lineage()
    /// The runs that the aliases rely on (`FoundRecord.reads`).
    package var reads = Lineage()

    package init(
        vertex: VertexID, segment: SegmentID, key: CacheKey, aliases: [CacheKey], inputs: [Input], node: PeerID? = nil,
        excluded: [PeerID], rest: [VertexID], secondaryInputs: [Input], ignoresCache: Bool,
        requiresOptionalDevices: Bool, lineage: Lineage = Lineage(), reads: Lineage = Lineage()
    ) {
        self.vertex = vertex
        self.segment = segment
        self.key = key
        self.aliases = aliases
        self.inputs = inputs
        self.node = node
        self.excluded = excluded
        self.rest = rest
        self.secondaryInputs = secondaryInputs
        self.ignoresCache = ignoresCache
        self.requiresOptionalDevices = requiresOptionalDevices
        self.lineage = lineage
        self.reads = reads
    }

    /// An input snapshot that the executor needs, with its holders.
    package struct Input: Hashable, Sendable {
        package var chain: LayerChain
        package var holders: [Holder]

        package init(chain: LayerChain, holders: [Holder]) {
            self.chain = chain
            self.holders = holders
        }
    }
}

/// A snapshot and the parts of it that will be read.
package struct SnapshotSelection: Sendable {
    package var tree: Assignment.Input
    /// Nil selects the whole snapshot.
    package var selections: [ContentSelection]?

    package init(tree: Assignment.Input, selections: [ContentSelection]? = nil) {
        self.tree = tree
        self.selections = selections
    }

    /// Whether the snapshot contains any of these layers.
    package func hasAny(of layers: Set<Digest>) -> Bool { tree.chain.layers.contains { layers.contains($0.id) } }
}

/// The failure of a vertex.
package struct VertexFailure: Error, Hashable, Sendable, CustomStringConvertible {
    package var message: String
    package var exitCode: Int32?
    package var isCancelled: Bool
    /// Only a failure of the work itself fails the build at once; others are retried on another node.
    package var cause: FailureCause
    /// The input whose content could not be read, if the vertex failed for that before it ran.
    package var unreadInput: Int?
    /// The vertex's inputs, for a client that debugs the failure.
    package var inputs: [Assignment.Input] = []
    /// The state after the failure, for debugging: a snapshot for each mount of a step or each action of a file op.
    package var left: [Assignment.Input?] = []
    /// The file action that failed.
    package var action: Int?
    /// Set if the node had too little memory, so that a larger one may succeed.
    package var oomKill: OOMKill?

    package init(_ message: String, exitCode: Int32? = nil, isCancelled: Bool = false, cause: FailureCause = .work) {
        self.message = message
        self.exitCode = exitCode
        self.isCancelled = isCancelled
        self.cause = cause
    }

    package var description: String { message }
}

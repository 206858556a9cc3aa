package import CacheMap
package import ClusterModel
package import OCI

/// Which live vertex: equal for equal work of different builds, apart where a build must not share.
package struct VertexID: Hashable, Sendable {
    package var digest: Digest
    /// Empty for work that may be shared with everybody; else what it is bound to, in lines: builds that ignore the
    /// cache, sessions whose local files it reads.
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

    /// What a build hears whose graph names an output that the operation does not have.
    var missing: VertexFailure { VertexFailure("invalid LLB: op \(vertex.digest) has no output \(output)") }
}


/// What a vertex came to.
package struct VertexResult: Hashable, Sendable {
    /// One tree an output; nil where the op has no such output.
    package var outputs: [LayerChain?]
    /// Nodes known to have all layers; the first one is asked first.
    package var holders: [PeerID]
    /// The runs that it derives from.
    package var lineage: Lineage

    package init(outputs: [LayerChain?], holders: [PeerID], lineage: Lineage = Lineage()) {
        self.outputs = outputs
        self.holders = holders
        self.lineage = lineage
    }

    /// The tree at an edge that leads out of this vertex; nil when there is none.
    func tree(of edge: LiveEdge) -> LayerChain? { outputs.indices.contains(edge.output) ? outputs[edge.output] : nil }
}

/// A record that a look-up confirmed.
package struct FoundRecord: Hashable, Sendable {
    package var canonicalKey: CacheKey
    package var result: VertexResult
    /// For a record under an alias: the runs whose files the step read, and for which alone the alias is valid.
    package var reads: Lineage

    package init(canonicalKey: CacheKey, result: VertexResult, reads: Lineage = Lineage()) {
        self.canonicalKey = canonicalKey
        self.result = result
        self.reads = reads
    }

    /// A record without a result, for a step that an imported result derives from.
    ///
    /// It lets later builds derive the key of the imported result, and keeps them from starting the step speculatively.
    package init(keyOnly key: CacheKey, lineage: Lineage) {
        self.init(canonicalKey: key, result: VertexResult(outputs: [nil], holders: [], lineage: lineage))
    }

    /// Whether it only says that the key is the canonical one of its step.
    package var isKeyOnly: Bool { result.outputs == [nil] }

    /// All runs that the hit relies on.
    package var lineage: Lineage { Lineage(merging: [result.lineage, reads]) }
}

/// How a vertex came to its result.
package enum VertexOutcome: Hashable, Sendable {
    /// It ran on that node.
    case executed(on: PeerID)
    /// Its record was here, or with that peer.
    case cached(at: PeerID)
    /// It was already running, or had just run, on that node for somebody else.
    case merged(with: PeerID)
}

/// A maximal run of vertices in which each has one consumer: what is placed as one.
package struct SegmentID: Hashable, Sendable, Comparable {
    package var number: Int

    package init(number: Int) { self.number = number }

    package static func < (left: SegmentID, right: SegmentID) -> Bool { left.number < right.number }
}

/// A vertex whose inputs are there, to be placed and run.
package struct Assignment: Hashable, Sendable {
    package var vertex: VertexID
    package var segment: SegmentID
    /// The key that is claimed and recorded.
    package var key: CacheKey
    /// Further keys under which the record is found: the definition key of a vertex that is keyed by content.
    package var aliases: [CacheKey]
    package var inputs: [Input]
    /// The node that runs this segment, once its first vertex was placed.
    package var node: PeerID?
    /// Nodes that failed this vertex by dying, or gave it back.
    package var excluded: [PeerID]
    /// The vertices of the segment from this one on, for the estimate of run time.
    package var rest: [VertexID]
    /// Results that later vertices of the segment need and that exist already: they count as bytes to pull.
    package var sideInputs: [Input]
    /// Run even if a record exists.
    package var ignoresCache: Bool
    /// Whether a node that lacks an optional device is to give the vertex back.
    package var seeksDevices: Bool
    /// The runs that the result will derive from, besides its own.
    package var lineage = Lineage()
    /// The runs that the aliases rely on (`FoundRecord.reads`).
    package var reads = Lineage()

    /// A tree that has to be on the executor.
    package struct Input: Hashable, Sendable {
        package var chain: LayerChain
        package var holders: [PeerID]

        package init(chain: LayerChain, holders: [PeerID]) {
            self.chain = chain
            self.holders = holders
        }
    }
}

/// Why a vertex has no result.
package struct VertexFailure: Error, Hashable, Sendable, CustomStringConvertible {
    package var message: String
    package var exitCode: Int32?
    package var isCancelled: Bool
    /// Only what is the work's own fault fails a build at once; the rest is tried elsewhere.
    package var blame: FailureCause
    /// The input whose content could not be read, if the vertex failed for that before it ran.
    package var unreadInput: Int?
    /// What the vertex was given, for a client that looks into its failure.
    package var inputs: [Assignment.Input] = []
    /// What it left behind, for the same: a tree for each mount of a step, or each action of a file op.
    package var left: [Assignment.Input?] = []
    /// The file action that failed.
    package var action: Int?

    package init(_ message: String, exitCode: Int32? = nil, isCancelled: Bool = false, blame: FailureCause = .work) {
        self.message = message
        self.exitCode = exitCode
        self.isCancelled = isCancelled
        self.blame = blame
    }

    package var description: String { message }
}

internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI

/// Infers the results of a vertex's ancestors from the layers of its result.
///
/// A step adds one layer to its root filesystem. A holder of its result therefore also holds the previous step's
/// result, and so on, even if all nodes with a record of those are gone. The layers also show whether two results were
/// built on the same result of a key.
struct LineageGraph {
    /// The maximum number of holders per result: a pull uses four, and some may be lost.
    private static let holdersMax = 8

    /// The ancestors with their inferred results, the nearest first.
    private(set) var ancestors: [(id: VertexID, result: VertexResult)] = []
    /// Whether the result was built on another result of some ancestor than the one that the live graph has used.
    private(set) var contradicts = false

    init(of vertex: LiveVertex, with result: VertexResult, in live: [VertexID: LiveVertex]) {
        var (child, layers, lineage) = (vertex, result.outputs.first??.layers ?? [], result.lineage)
        // Remote caches omit empty layers, so only layers that a node produced can be counted.
        while let top = layers.popLast(), top.blob == nil, top.created != nil, !layers.isEmpty,
            let parent = child.baseVertex.flatMap({ live[$0] }), parent.vertex.producedOutputs == [0]
        {
            let holders = result.holders.filter { !parent.failedHolders.contains($0) }
            if let key = child.key { lineage[key] = nil }
            var seen = VertexResult(outputs: [LayerChain(layers)], holders: holders, lineage: lineage)
            let isFixed = parent.isSource || parent.ignoresCache || parent.key == nil
            if let known = parent.result ?? parent.inferredResult {
                if known.hasLayers(of: seen) {
                    let more = holders.filter { !known.holders.contains($0) }
                    guard !more.isEmpty, known.holders.count < Self.holdersMax else { return }
                    seen = VertexResult(outputs: known.outputs, holders: known.holders + more, lineage: known.lineage)
                } else {
                    guard !isFixed, known.outputs.first??.layers.count == layers.count else { return }
                    contradicts = holders.isEmpty || parent.isUsed(besides: child.id, in: live)
                    if contradicts { return }
                }
            } else if isFixed {
                return
            }
            ancestors.append((parent.id, seen))
            child = parent
        }
    }
}

extension VertexResult {
    /// Whether both results have the same layers, regardless of their holders.
    func hasLayers(of other: VertexResult) -> Bool {
        outputs.elementsEqual(other.outputs) { ($0?.layers ?? []).elementsEqual($1?.layers ?? []) { $0.id == $1.id } }
    }
}

extension LiveVertex {
    /// The vertex to whose first output this one adds exactly one layer, as its own first output.
    ///
    /// Nil if it adds more or fewer layers, or if its key does not include that vertex's key.
    fileprivate var baseVertex: VertexID? {
        switch vertex.operation.op {
        case .exec(let exec):
            guard let root = exec.mounts.first(where: { $0.dest == "/" }), root.mountType == .bind, root.output == 0,
                !root.readonly, root.selector.isEmpty
            else { return nil }
        case .file(let file): guard isOneLayer(file) else { return nil }
        default: return nil
        }
        guard let index = primaryIndex, dependencies[index] == .definition, inputs[index].output == 0 else {
            return nil
        }
        return inputs[index].vertex
    }

    /// Whether each action modifies the output of the previous one, and nothing else reads those intermediate outputs.
    private func isOneLayer(_ file: Pb_FileOp) -> Bool {
        file.actions.enumerated().allSatisfy { number, action in
            let before = inputs.count + number - 1
            guard action.output == (number == file.actions.count - 1 ? 0 : -1) else { return false }
            return number == 0
                || action.input == before && action.secondaryInput < inputs.count
                    && InputDependency.accountInputs(of: action).allSatisfy { $0 < inputs.count }
        }
    }

    /// Whether a build has received its result, or a vertex other than `child` has read it.
    fileprivate func isUsed(besides child: VertexID, in live: [VertexID: LiveVertex]) -> Bool {
        !deliveredTo.isEmpty
            || consumers.contains { id in
                guard id != child, let other = live[id] else { return false }
                return other.result != nil || other.inferredResult != nil || !other.inputVersions.isEmpty
            }
    }
}

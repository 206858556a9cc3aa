internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI

/// The trees that a result has grown from, read off its own layers.
///
/// A step adds one layer to its root file system. So a holder of its result also holds the result before it, and so on
/// down the chain, also when all nodes with a record of those are gone. And two results show whether they have grown from
/// the same result of a key.
struct LineageGraph {
    /// Nodes that are noted as holders of one result: a pull uses four, and some may go.
    private static let holdersMax = 8

    /// Vertices above the result, with the trees that they have to be taken for, the nearest first.
    private(set) var ancestors: [(id: VertexID, result: VertexResult)] = []
    /// Whether it has grown from another result of some vertex than the one that the live graph has used.
    private(set) var contradicts = false

    init(of vertex: LiveVertex, with result: VertexResult, in live: [VertexID: LiveVertex]) {
        var (child, layers, lineage) = (vertex, result.outputs.first??.layers ?? [], result.lineage)
        // Caches outside the cluster leave empty layers out: only those that a node has made can be counted.
        while let top = layers.popLast(), top.blob == nil, top.created != nil, !layers.isEmpty,
            let parent = child.grownFrom.flatMap({ live[$0] }), parent.vertex.madeOutputs == [0]
        {
            let holders = result.holders.filter { !parent.distrusted.contains($0) }
            if let key = child.key { lineage[key] = nil }
            var seen = VertexResult(outputs: [LayerChain(layers)], holders: holders, lineage: lineage)
            let isFixed = parent.isSource || parent.ignoresCache || parent.key == nil
            if let known = parent.result ?? parent.traced {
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
    /// Whether both are the same result, wherever they are.
    func hasLayers(of other: VertexResult) -> Bool {
        outputs.elementsEqual(other.outputs) { ($0?.layers ?? []).elementsEqual($1?.layers ?? []) { $0.id == $1.id } }
    }
}

extension LiveVertex {
    /// The vertex to whose first output this one adds exactly one layer, as its own first output; nil when it does more or
    /// less, or when its key does not name that vertex.
    fileprivate var grownFrom: VertexID? {
        let index: Int64
        switch vertex.operation.op {
        case .exec(let exec):
            guard let root = exec.mounts.first(where: { $0.dest == "/" }), root.mountType == .bind, root.output == 0,
                !root.readonly, root.selector.isEmpty
            else { return nil }
            index = root.input
        case .file(let file):
            guard let first = file.actions.first, isOneLayer(file) else { return nil }
            index = first.input
        default: return nil
        }
        guard let place = Int(exactly: index), inputs.indices.contains(place), dependencies[place] == .definition,
            inputs[place].output == 0
        else { return nil }
        return inputs[place].vertex
    }

    /// Whether each action changes the tree of the one before, and nothing else reads that tree.
    private func isOneLayer(_ file: Pb_FileOp) -> Bool {
        file.actions.enumerated().allSatisfy { number, action in
            let before = inputs.count + number - 1
            guard action.output == (number == file.actions.count - 1 ? 0 : -1) else { return false }
            return number == 0
                || action.input == before && action.secondaryInput < inputs.count
                    && !(inputs.count...before).contains { InputDependency.readsAccounts(action, ofInput: $0) }
        }
    }

    /// Whether a build has its result, or another vertex than `child` has read it.
    fileprivate func isUsed(besides child: VertexID, in live: [VertexID: LiveVertex]) -> Bool {
        !givenTo.isEmpty
            || consumers.contains { id in
                guard id != child, let other = live[id] else { return false }
                return other.result != nil || other.traced != nil || !other.resultsRead.isEmpty
            }
    }
}

internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver

/// The layers that each step of a build has added.
///
/// The steps before a cache hit have no result in the build, so theirs are taken from the layers of the hit.
struct StepLayers: Sendable {
    private struct Place: Hashable {
        let index: Int
        let layer: Digest
    }

    private typealias Tree = (layers: ArraySlice<LayerDescriptor>, holders: [Holder])

    private(set) var byVertex: [Digest: [BuildReport.Layer]] = [:]
    private var vertices: [Vertex] = []
    private var results: [Digest: VertexResult] = [:]
    private var makers: [Place: Digest] = [:]
    /// For layers that a merge has moved.
    private var firstMakers: [Digest: Digest] = [:]

    init() {}

    /// `vertices` are in topological order.
    init(of vertices: [Vertex], results: [Digest: VertexResult]) {
        self.vertices = vertices
        self.results = results
        // The number of layers of the outputs that are built on no image.
        var counts: [Edge: Int] = [:]
        for vertex in vertices {
            guard let (output, base) = Self.root(of: vertex), let below = base.map({ counts[$0] }) ?? 0 else {
                continue
            }
            counts[Edge(vertex: vertex.digest, output: output)] = below + 1
        }
        var trees: [Edge: Tree] = [:]
        for vertex in vertices.reversed() {
            let root: (output: Int, base: Edge?)? = Self.root(of: vertex)
            let edge: Edge = Edge(vertex: vertex.digest, output: root?.output ?? 0)
            if let result = results[vertex.digest], let chain = result.outputs.dropFirst(edge.output).first ?? nil {
                trees[edge] = (chain.layers[...], result.holders)
            }
            guard let holders = trees[edge]?.holders, var layers = trees[edge]?.layers else { continue }
            if let root {
                add(layers.suffix(1), of: vertex, holders)
                if let base = root.base { trees[base] = (layers.dropLast(), holders) }
            } else if vertex.source?.isImage == true {
                add(layers, of: vertex, holders)
            } else if case .merge(let merge) = vertex.operation.op, layers.count < LayerChain.layersMax {
                for (position, input) in merge.inputs.enumerated().reversed() {
                    guard let part = Self.input(input.input, of: vertex),
                        let count = position == 0 ? layers.count : counts[part], count <= layers.count
                    else { break }
                    trees[part] = (Array(layers.suffix(count))[...], holders)
                    layers.removeLast(count)
                }
            }
        }
    }

    /// Returns the layers of an image with the steps that have made them.
    func layers(of chain: LayerChain, holders: [Holder]) -> [BuildReport.Layer] {
        // Steps of other stages may have made equal layers, so only those below the image's last step count.
        let top: Vertex? = vertices.last { vertex in
            results[vertex.digest]?.outputs.contains {
                $0?.layers.lazy.map(\.id).elementsEqual(chain.layers.lazy.map(\.id)) == true
            } == true
        }
        let own: StepLayers =
            top.map { top in StepLayers(of: vertices, results: results.filter { $0.key == top.digest }) } ?? self
        let images: [Digest: String] = Dictionary(
            vertices.compactMap { vertex in vertex.source?.imageName.map { (vertex.digest, $0) } }
        ) { first, _ in first }
        return chain.layers.enumerated().map { index, layer in
            let maker: Digest? = own.makers[Place(index: index, layer: layer.id)] ?? own.firstMakers[layer.id]
            // A layer that no step is known to have made may be from any of the images.
            let sources: [String] = maker.map { [images[$0]].compactMap(\.self) } ?? images.values.sorted()
            return BuildReport.Layer(layer, holders: holders, vertex: maker, images: sources)
        }
    }

    private mutating func add(_ layers: ArraySlice<LayerDescriptor>, of vertex: Vertex, _ holders: [Holder]) {
        byVertex[vertex.digest] = layers.map { BuildReport.Layer($0, holders: holders, vertex: nil) }
        for (index, layer) in zip(layers.indices, layers) {
            makers[Place(index: index, layer: layer.id)] = vertex.digest
            firstMakers[layer.id] = vertex.digest
        }
    }

    /// Returns the output to which a step adds one layer, and the input below that layer.
    private static func root(of vertex: Vertex) -> (output: Int, base: Edge?)? {
        switch vertex.operation.op {
        case .exec(let exec):
            guard let mount = exec.mounts.first(where: { $0.dest == "/" }), mount.output >= 0, !mount.readonly else {
                return nil
            }
            return (Int(mount.output), input(mount.input, of: vertex))
        case .file(let file):
            // Each action but the first must continue the one before, and only the last may be an output.
            let isChain: Bool = file.actions.enumerated().dropFirst().allSatisfy {
                $1.input == Int64(vertex.inputs.count + $0 - 1) && file.actions[$0 - 1].output < 0
            }
            guard isChain, let first = file.actions.first, let last = file.actions.last, last.output >= 0 else {
                return nil
            }
            return (Int(last.output), input(first.input, of: vertex))
        default: return nil
        }
    }

    private static func input(_ index: Int64, of vertex: Vertex) -> Edge? {
        vertex.inputs.indices.contains(Int(index)) ? vertex.inputs[Int(index)] : nil
    }
}

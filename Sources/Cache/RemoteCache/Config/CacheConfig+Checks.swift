internal import OCI

extension CacheConfig {
    /// Throws if an index is out of range, references form a cycle, or a limit is exceeded.
    package func check() throws(CacheConfigError) {
        guard layers.count <= Self.layersMax else { throw .tooMany("layers", layers.count, max: Self.layersMax) }
        guard records.count <= Self.recordsMax else { throw .tooMany("records", records.count, max: Self.recordsMax) }
        let heights = try checkedHeights()
        var total = 0
        for (index, record) in records.enumerated() {
            for layer in record.results.map(\.layer) + record.chains.flatMap(\.layers) {
                guard layers.indices.contains(layer) else { throw .layerIndex(layer) }
            }
            guard record.chains.allSatisfy({ $0.layers.count <= Self.chainMax }) else { throw .longChain }
            let counts = record.results.map { heights[$0.layer] } + record.chains.map(\.layers.count)
            let count = counts.reduce(0, +)
            guard count <= Self.recordLayersMax else {
                throw .tooMany("layers in the results of a record", count, max: Self.recordLayersMax)
            }
            total += count
            for inputs in record.inputs {
                guard !inputs.isEmpty else { throw .emptyInput(record: index) }
                for input in inputs where !records.indices.contains(input.link) { throw .recordIndex(input.link) }
            }
        }
        guard total <= Self.resultLayersMax else {
            throw .tooMany("layers in results", total, max: Self.resultLayersMax)
        }
        _ = try inputsFirst()
    }

    /// Returns the length of the chain that ends at each layer.
    private func checkedHeights() throws(CacheConfigError) -> [Int] {
        for case let parent? in layers.map(\.parent) where !layers.indices.contains(parent) {
            throw .layerIndex(parent)
        }
        // 0 while unknown.
        var heights = [Int](repeating: 0, count: layers.count)
        for start in layers.indices where heights[start] == 0 {
            var path: [Int] = []
            var next: Int? = start
            while let index = next, heights[index] == 0 {
                path.append(index)
                guard path.count <= layers.count else { throw .layerLoop }
                next = layers[index].parent
            }
            var height = next.map { heights[$0] } ?? 0
            for index in path.reversed() {
                height += 1
                heights[index] = height
            }
            guard height <= Self.chainMax else { throw .longChain }
        }
        return heights
    }

    /// Returns the record indices in topological order.
    package func inputsFirst() throws(CacheConfigError) -> [Int] {
        enum Mark { case new, open, done }
        var marks = [Mark](repeating: .new, count: records.count)
        var order: [Int] = []
        for start in records.indices where marks[start] == .new {
            var stack = [start]
            while let index = stack.last {
                switch marks[index] {
                case .done: stack.removeLast()
                case .open:
                    marks[index] = .done
                    order.append(index)
                    stack.removeLast()
                case .new:
                    marks[index] = .open
                    for input in records[index].inputs.joined() where marks[input.link] != .done {
                        guard marks[input.link] == .new else { throw .recordLoop }
                        stack.append(input.link)
                    }
                }
            }
        }
        return order
    }
}

/// An invalid cache config.
///
/// The messages match BuildKit's where it has one.
package enum CacheConfigError: Error, Sendable, Hashable, CustomStringConvertible {
    case json(String)
    case tooLong(Int)
    case tooMany(String, Int, max: Int)
    case layerIndex(Int)
    case recordIndex(Int)
    case emptyInput(record: Int)
    case layerLoop
    case recordLoop
    case longChain

    package var description: String { "invalid cache config: " + detail }

    private var detail: String {
        switch self {
        case .json(let reason): reason
        case .tooLong(let bytes): "it has \(bytes) bytes, but the limit is \(CacheConfig.bytesMax)"
        case .tooMany(let what, let count, let max): "it has \(count) \(what), but the limit is \(max)"
        case .layerIndex(let index): "invalid layer index \(index)"
        case .recordIndex(let index): "invalid record ID: \(index)"
        case .emptyInput(let record): "invalid empty input for record \(record)"
        case .layerLoop: "invalid looping layer"
        case .recordLoop: "invalid looping record"
        case .longChain: "a result has more than \(CacheConfig.chainMax) layers"
        }
    }
}

package import ClusterModel
internal import LLB
internal import OCI

extension Solver {
    /// Returns the segment of the vertex's primary input, if the vertex is that input's only consumer.
    func segmentToJoin(_ vertex: LiveVertex) -> SegmentID? {
        guard let primary = vertex.primaryInput, let parent = live[primary.vertex], parent.consumers == [vertex.id]
        else {
            return nil
        }
        return parent.segment
    }

    /// The number of vertices that placement and prefetching look ahead; later ones are minutes away.
    private static let lookaheadMax = 64

    /// Returns the segment's vertices from `id` on.
    ///
    /// Each is the only consumer of the previous one, which is its primary input.
    func restOfSegment(from id: VertexID) -> [VertexID] {
        var run = [id]
        var current = id
        while run.count < Self.lookaheadMax, let consumers = live[current]?.consumers, consumers.count == 1,
            let next = live[consumers[0]],
            next.primaryInput?.vertex == current
        {
            run.append(next.id)
            current = next.id
        }
        return run
    }

    /// Whether the end of a graph has the vertex's layers, unlike those of a stage that is only copied from.
    package func isPartOfResult(_ id: VertexID) -> Bool {
        var (pending, seen) = ([id], Set([id]))
        while let current = pending.popLast(), let consumers = live[current]?.consumers, seen.count <= Self.lookaheadMax
        {
            if consumers.isEmpty { return true }
            pending += consumers.filter {
                guard let next = live[$0] else { return false }
                let keepsLayers = next.primaryInput?.vertex == current || !next.vertex.operation.merge.inputs.isEmpty
                return keepsLayers && seen.insert($0).inserted
            }
        }
        return false
    }

    /// Returns the available inputs of a vertex other than its primary input.
    package func secondaryReads(
        of id: VertexID, _ isMeant: (LiveEdge) -> Bool = { _ in true }
    ) -> [SnapshotSelection] {
        guard let vertex = live[id] else { return [] }
        let reads = InputDependency.reads(of: vertex.vertex.operation, inputs: vertex.inputs.count)
        let primary = vertex.primaryInput
        return zip(vertex.inputs, reads).compactMap { edge, selections in
            guard edge != primary, selections?.isEmpty != true, isMeant(edge), let input = available(edge) else {
                return nil
            }
            return SnapshotSelection(tree: input, selections: selections)
        }
    }

    /// Returns the nodes that will read the result of `id` after their current step, and may prefetch it.
    package func prefetchTargets(of id: VertexID) -> [(node: PeerID, reading: SnapshotSelection)] {
        (live[id]?.consumers ?? []).flatMap { consumer in
            guard let node = nodeRunningBefore(consumer, otherThan: id) else { return [(PeerID, SnapshotSelection)]() }
            return secondaryReads(of: consumer) { $0.vertex == id }.map { (node, $0) }
        }
    }

    /// Returns the node that is running an earlier vertex of this one's segment.
    private func nodeRunningBefore(_ id: VertexID, otherThan side: VertexID) -> PeerID? {
        var current = id
        for _ in 0..<Self.lookaheadMax {
            guard let primary = live[current]?.primaryInput?.vertex, primary != side, let parent = live[primary],
                parent.consumers == [current]
            else { return nil }
            if case .running(let node) = parent.state { return node }
            guard parent.result == nil else { return nil }
            current = primary
        }
        return nil
    }

    /// The results that must be kept: inputs of lazy results and of wanted, unfinished vertices, the ends of graphs,
    /// and results delivered to running builds.
    package var neededResults: [VertexResult] {
        order.compactMap { id in
            guard let vertex = live[id], let result = vertex.result else { return nil }
            let isAwaited = vertex.consumers.contains { consumer in
                guard live[consumer]?.lazyResult == nil else { return true }
                guard let consumer = live[consumer], consumer.isWanted else { return false }
                if case .failed = consumer.state { return false }
                return consumer.state != .done
            }
            return vertex.consumers.isEmpty || !vertex.deliveredTo.isEmpty || isAwaited ? result : nil
        }
    }
}

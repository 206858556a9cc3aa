package import CacheMap
package import ClusterModel
package import LLB
package import OCI

/// The earlier runs that have written to the cache mounts of a step; each list has the newest first.
package struct MountWriters: Hashable, Sendable {
    /// Those that the step depends on, directly or through files that it reads.
    package var required: [Lineage.Run] = []
    /// Those that a later step with the same mount depends on, besides this step.
    package var preferred: [Lineage.Run] = []
    /// The required runs that name no write to a mount: version 0.2.0 made them, or their mount had another ID.
    package var unnamed: [Lineage.Run] = []

    package init() {}

    package var requirements: MountRequirements {
        var requirements = MountRequirements()
        requirements.required = required.flatMap(\.mountWrites)
        requirements.preferred = preferred.flatMap(\.mountWrites)
        return requirements
    }
}

/// Dependencies between steps through cache mounts (docs/dev/decisions/002-cache-mounts.md).
///
/// They follow from the live graph and not from one lineage: a cache hit by content has the lineage of another build,
/// whose writers may differ.
extension Solver {
    /// The number of times that a step may find writes missing; each repair keeps the newest, so one is nearly always enough.
    private static let mountRepairsMax = 8

    /// Returns the finished writers of a vertex's cache mounts.
    package func mountWriters(of id: VertexID) -> MountWriters {
        let ids = Set(live[id]?.vertex.operation.cacheMounts.map(\.id) ?? [])
        var writers = MountWriters()
        guard !ids.isEmpty else { return writers }
        let earlier = ancestors(of: [id])
        let required = runs(writing: ids, among: earlier)
        writers.required = required.map(\.run)
        writers.unnamed = required.filter(\.isUnnamed).map(\.run)
        let keys = Set(writers.required.map(\.key))
        writers.preferred = runs(writing: ids, among: related(to: id)).map(\.run).filter { !keys.contains($0.key) }
        return writers
    }

    /// Returns the steps that must not run at the same time as a vertex.
    ///
    /// A later step needs the writes of both, and they would not share a directory. `isCluster` tells whether steps
    /// with other platforms or constraints may get other nodes.
    package func exclusiveWriters(of id: VertexID, isCluster: Bool) -> [VertexID] {
        guard let own = live[id]?.vertex.operation, !own.writtenCacheMounts.isEmpty else { return [] }
        return related(to: id).filter { vertex in
            let other = vertex.vertex.operation
            let isApart = isCluster && (own.platform != other.platform || own.constraints != other.constraints)
            return vertex.id != id
                && other.writtenCacheMounts.contains { theirs in
                    own.writtenCacheMounts.contains {
                        $0.id == theirs.id && (isApart || $0.sharing != theirs.sharing || $0.sharing == .private)
                    }
                }
        }.map(\.id)
    }

    mutating func mountWritesMissing(_ id: VertexID, _ runs: [Lineage.Run]) {
        guard let vertex = live[id], case .running = vertex.state else { return }
        guard vertex.mountRepairs < Self.mountRepairsMax else {
            let text =
                "the cache mounts of this step lacked the writes of earlier steps \(Self.mountRepairsMax) times, although "
                + "those ran again; check the nodes' logs and free disk space"
            return fail(id, VertexFailure(text))
        }
        live[id]?.mountRepairs += 1
        resume(id, in: .awaitingInputs)
        let keys = Set(runs.map(\.key))
        for key in keys { uncachedRuns[key.scoped(vertex.scope)] = nil }
        // Descendants first, because unsharing a vertex changes their IDs.
        for writer in ancestors(of: [id]).sorted(by: { $0.serial > $1.serial })
        where writer.key.map(keys.contains) == true {
            rebuild(unshare(writer.id, for: vertex.builds))
        }
    }

    /// Returns the ancestors of the vertex's descendants that use one of the mounts that it writes to.
    private func related(to id: VertexID) -> [LiveVertex] {
        let ids = Set(live[id]?.vertex.operation.writtenCacheMounts.map(\.id) ?? [])
        let users = reachable(from: [id], \.consumers).filter {
            $0.vertex.operation.cacheMounts.contains { ids.contains($0.id) }
        }
        return ancestors(of: users.map(\.id))
    }

    private func ancestors(of ids: [VertexID]) -> [LiveVertex] { reachable(from: ids) { $0.inputs.map(\.vertex) } }

    /// Returns the vertices that follow from these in one or more steps, the nearest first.
    func reachable(from ids: [VertexID], _ next: (LiveVertex) -> [VertexID]) -> [LiveVertex] {
        var (found, seen) = ([LiveVertex](), Set<VertexID>())
        var pending = ids.compactMap { live[$0] }.flatMap(next)[...]
        while let id = pending.popFirst() {
            guard seen.insert(id).inserted, let vertex = live[id] else { continue }
            found.append(vertex)
            pending += next(vertex)
        }
        return found
    }

    /// Returns the known runs of those vertices that write to one of the mounts, the newest first.
    ///
    /// A writer that a cache hit has skipped has no result, but the hit names its run. A result that was lost with its
    /// node still counts: a step that was assigned before may find its layers on another node.
    private func runs(
        writing ids: Set<String>, among vertices: [LiveVertex]
    ) -> [(run: Lineage.Run, isUnnamed: Bool)] {
        let lineages = vertices.flatMap { [($0.anyResult ?? $0.inferredResult)?.lineage ?? Lineage(), $0.reads] }
            .filter { !$0.runs.isEmpty }
        return vertices.compactMap { vertex -> (run: Lineage.Run, isUnnamed: Bool)? in
            let written = vertex.vertex.operation.writtenCacheMounts.map(\.id).filter(ids.contains)
            guard let key = vertex.key, !written.isEmpty,
                let lineage = vertex.result?.lineage ?? lineages.first(where: { $0[key] != nil }),
                let run = lineage[key]
            else { return nil }
            guard !run.mountWrites.isEmpty else { return (run, lineage.hasUnnamedMountWrites) }
            // The ID of a mount is not part of a cache key.
            return (run, !written.allSatisfy { id in run.mountWrites.contains { $0.isToMount(withID: id) } })
        }.sorted { ($0.run.id, $0.run.key) > ($1.run.id, $1.run.key) }
    }
}

extension MountWrite {
    /// Returns the value of `mount`: 32 bits of a hash of the ID, which a coordinator knows, and 32 of the mount's key.
    package static func mount(id: String, key: Digest) -> UInt64 {
        (Digest.of(id.utf8).bytes.prefix(4) + key.bytes.prefix(4)).reduce(0) { $0 << 8 | UInt64($1) }
    }

    fileprivate func isToMount(withID id: String) -> Bool { mount >> 32 == Self.mount(id: id, key: .of([])) >> 32 }
}

extension Pb_Op {
    /// The cache mounts of a step; empty for other operations.
    package var cacheMounts: [Pb_CacheOpt] { cacheMounts { _ in true } }

    /// Those of them that are not read-only.
    package var writtenCacheMounts: [Pb_CacheOpt] { cacheMounts { !$0.readonly } }

    private func cacheMounts(where isIncluded: (Pb_Mount) -> Bool) -> [Pb_CacheOpt] {
        guard case .exec(let exec) = op else { return [] }
        return exec.mounts.filter { $0.mountType == .cache && isIncluded($0) }.map(\.cacheOpt)
    }
}

internal import CacheMap
internal import CacheMiss
internal import ClusterCache
internal import ClusterModel
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Solver
internal import Transfer

/// Records the inputs of a build's steps for `peerbuild why`, from the solver's state at the end of the build.
struct InputRecording: Sendable {
    /// Shorter secrets are not redacted from step names, because they would match other words.
    private static let secretBytesMin = 4

    let request: BuildRequest
    /// In load order.
    let graphs: [DefinitionGraph]
    let outcomes: [Digest: (key: CacheKey?, result: VertexResult?)]
    let contents: [Digest: [Int: Digest]]
    /// All runs that the build made or relied on.
    let lineage: Lineage
    /// The keys of the steps whose results were too old.
    let expired: [CacheKey: Int64]
    /// The steps that ran again because a cache mount lacked their writes.
    let lostWriters: [CacheKey: Lineage.Run]
    let progress: BuildProgress
    let snapshots: SnapshotStore
    let recentListings: RecentListings

    /// The solver must still hold the build.
    init(of build: Build) async {
        request = build.request
        progress = build.progress
        snapshots = build.node.snapshots
        recentListings = build.node.recentListings
        graphs = build.graphs.sorted { ($0.key.count, $0.key) < ($1.key.count, $1.key) }.map(\.value)
        outcomes = await build.node.solver.outcomes(for: build.id)
        contents = await build.node.solver.contentDigests(for: build.id)
        lineage = await build.node.solver.runs(of: build.id)
        expired = await build.node.solver.expiredKeys[build.id] ?? [:]
        lostWriters = await build.node.solver.clients[build.id]?.lostWriters ?? [:]
    }

    /// Nil for a build without steps or beyond the limits of `BuildInputs`.
    func recorded() -> RecordedInputs? {
        guard !outcomes.isEmpty, outcomes.count <= BuildInputs.stepsMax else { return nil }
        var indexes: [Digest: Int] = [:]
        var vertices: [Vertex] = []
        for vertex in graphs.lazy.flatMap(\.vertices)
        where outcomes[vertex.digest] != nil && indexes[vertex.digest] == nil {
            indexes[vertex.digest] = vertices.count
            vertices.append(vertex)
        }
        let secrets = secrets(in: vertices)
        var (inputs, lister) = (
            BuildInputs(), Lister(snapshots: snapshots, recent: recentListings, scope: request.identity.scope)
        )
        for vertex in vertices {
            var taken: [StepRecord.Input] = []
            for (index, dependency) in InputDependency.all(of: vertex).enumerated() {
                let edge = vertex.inputs[index]
                guard let position = indexes[edge.vertex] else { return nil }
                var input = StepRecord.Input(step: position)
                var selections = [ContentSelection(path: "/")]
                if case .content(let read) = dependency {
                    selections = read
                    input.isContent = true
                }
                input.content = contents[vertex.digest]?[index].map(StepRecord.fingerprint) ?? ""
                // Without a key, the build may have been cancelled because its patterns take too long.
                let hasPatterns = selections.contains { !($0.includePatterns + $0.excludePatterns).isEmpty }
                if !hasPatterns || outcomes[vertex.digest]?.key != nil {
                    input.listing = files(of: vertices[position]).flatMap { lister.list(selections, of: $0) }
                }
                taken.append(input)
            }
            let operation = CacheKeyDerivation.definitionKey(of: vertex, inputs: []).digest
            var step = StepRecord(vertex, operation: operation, inputs: taken) { text in
                secrets.reduce(URLCredentials.masked(in: text)) {
                    $0.replacingOccurrences(of: $1, with: SecretRedaction.mask)
                }
            }
            step.key = outcomes[vertex.digest]?.key.map { StepRecord.fingerprint($0.digest) } ?? ""
            (step.outcome, step.node) = progress.outcome(of: vertex.digest)
            if !expired.isEmpty, let outcome = outcomes[vertex.digest] {
                if outcome.key.flatMap({ expired[$0] }) != nil {
                    step.expiry = .own
                } else if outcome.result?.lineage.runs.contains(where: { expired[$0.key] != nil }) == true {
                    step.expiry = .inherited
                } else if outcome.result == nil,
                    taken.contains(where: { !$0.isContent && inputs.steps[$0.step].expiry != nil })
                {
                    step.expiry = .inherited
                }
            }
            if step.expiry == nil, let lineage = outcomes[vertex.digest]?.result?.lineage,
                lostWriters.keys.contains(where: { lineage[$0] != nil })
            {
                step.expiry = .lostWrites
            }
            inputs.steps.append(step)
        }
        inputs.listings = lister.listings
        let bytes = inputs.encoded
        guard bytes.count <= BuildInputs.bytesMax else { return nil }
        let fingerprint = BuildFingerprint(
            inputs, options: request.attributes,
            image: request.exporters.lazy.compactMap { $0.attributes["name"] }.first ?? "",
            directory: request.session?.sharedKey ?? "")
        return RecordedInputs(bytes: bytes, fingerprint: fingerprint.words)
    }

    /// The secret values that a frontend may have written into step names, longest first.
    private func secrets(in vertices: [Vertex]) -> [String] {
        var values = Set(request.attributes.filter { SecretRedaction.isSecret($0.key) }.values)
        for variable in Set(vertices.flatMap(\.operation.exec.meta.env)) {
            let name = variable.prefix { $0 != "=" }
            if SecretRedaction.isSecret(String(name)) { values.insert(String(variable.dropFirst(name.count + 1))) }
        }
        return values.filter { $0.utf8.count >= Self.secretBytesMin }.sorted { ($0.count, $0) > ($1.count, $1) }
    }

    /// The snapshot of a directory, repository or download, if it is on this node.
    private func files(of vertex: Vertex) -> LayerChain? {
        guard vertex.source?.isImage == false, let chain = outcomes[vertex.digest]?.result?.outputs.first ?? nil
        else { return nil }
        return chain.layers.allSatisfy { snapshots.contains($0.id) } ? chain : nil
    }

    /// Lists each selection of a snapshot once, within the build's size budget.
    private struct Lister {
        private struct Part: Hashable {
            let tree: Digest
            let selections: [ContentSelection]
        }

        let snapshots: SnapshotStore
        private(set) var listings: [ContentListing] = []
        private var indexes: [Part: Int] = [:]
        private var remainingBytes = BuildInputs.listingBytesMax

        private let recent: RecentListings

        private let scope: CacheScope

        init(snapshots: SnapshotStore, recent: RecentListings, scope: CacheScope) {
            self.scope = scope
            self.snapshots = snapshots
            self.recent = recent
        }

        mutating func list(_ selections: [ContentSelection], of chain: LayerChain) -> Int? {
            let part = Part(tree: chain.id, selections: selections)
            if let position = indexes[part] { return position }
            // Leaves a quarter of the budget for later steps.
            guard
                let listing = recent.listing(
                    of: selections, in: chain, for: scope, bytesMax: remainingBytes / 4 * 3, snapshots)
            else { return nil }
            remainingBytes -= listing.bytes.count
            indexes[part] = listings.count
            listings.append(listing)
            return listings.count - 1
        }
    }
}

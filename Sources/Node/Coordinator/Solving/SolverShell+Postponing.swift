internal import ClusterModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver

/// The answer to a lazy request whose result needs a download from the registry that it is pushed to.
struct PostponedDownload: Error {
    var vertex: VertexID
    /// The name of the remote cache that has the result; nil for a base image.
    var cache: String?
}

/// Downloads that only a push needs.
///
/// The shell holds back the solver's effect, and answers the request with `PostponedDownload`. To the solver this is a
/// slow download, so no result without layers enters its graph. The download starts when any later request depends on
/// its vertex.
extension SolverShell {
    /// A request that is answered early if `vertex` would be downloaded from the registry at `host`.
    struct LazyRequest: Sendable {
        var vertex: Digest
        var host: String
    }

    /// Makes a build's request for an edge lazy, or with nil a normal one again.
    func setLazyRequest(_ request: LazyRequest?, of edge: Edge, for build: BuildID) {
        guard clients[build] != nil else { return }
        lazyRequests[build, default: [:]][edge] = request
    }

    /// Returns the lazy request for a vertex, if no other build or request depends on it.
    ///
    /// `host` is the registry of the download; nil if the request has checked it.
    func lazyRequest(for id: VertexID, at host: String?) -> (build: BuildID, edge: Edge)? {
        let builds = solver.builds(of: id)
        guard builds.count == 1, let requests = lazyRequests[builds[0]],
            let found = requests.first(where: { $0.value.vertex == id.digest }),
            host == nil || host == found.value.host,
            let waiters = waiting[builds[0]], waiters[found.key]?.count == 1
        else { return nil }
        let isShared = waiters.keys.contains { edge in
            edge != found.key && lineage(of: edge.vertex, for: builds[0]).contains { $0.id == id }
        }
        return isShared ? nil : (builds[0], found.key)
    }

    /// Returns whether an effect is held back, and then answers its lazy request.
    func postpones(_ effect: SolverEffect) -> Bool {
        switch effect {
        case .run(let assignment):
            postponed[assignment.vertex] = nil
            guard !lazyRequests.isEmpty, solver.vertex(assignment.vertex)?.source != nil else { return false }
            return postpone(effect, PostponedDownload(vertex: assignment.vertex), at: nil)
        case .load(let id, _):
            postponed[id] = nil
            guard let offer = offers[id], let host = offer.registryHost else { return false }
            return postpone(effect, PostponedDownload(vertex: id, cache: offer.place), at: host)
        case .cancel(let id), .identifySource(let id), .lookUp(let id, _):
            postponed[id] = nil
            return false
        default: return false
        }
    }

    private func postpone(_ effect: SolverEffect, _ download: PostponedDownload, at host: String?) -> Bool {
        guard let (build, edge) = lazyRequest(for: download.vertex, at: host) else { return false }
        postponed[download.vertex] = effect
        lazyRequests[build]?[edge] = nil
        for waiter in waiting[build]?.removeValue(forKey: edge) ?? [] { waiter.resume(throwing: download) }
        return true
    }

    /// Starts the postponed downloads that a requested edge depends on.
    func resumeDownloads(below edge: Edge, for build: BuildID) {
        guard !postponed.isEmpty else { return }
        for view in lineage(of: edge.vertex, for: build) {
            if let effect = postponed.removeValue(forKey: view.id) { apply(effect) }
        }
    }

    /// Keeps the results that a build pushes without producing them, for its provenance and its record.
    func keep(unpulled results: [Digest: VertexResult], of download: PostponedDownload, for build: BuildID) {
        guard clients[build] != nil else { return }
        unpulledResults[build, default: [:]].merge(results) { $1 }
        guard let cache = download.cache, postponed[download.vertex] != nil else { return }
        broadcaster(of: download.vertex).updateReport { report in
            report.node = cache
            report.outcome = .cachedLocal
        }
    }
}

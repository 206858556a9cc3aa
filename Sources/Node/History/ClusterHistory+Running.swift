package import Ports

/// The history knows where builds run: only its home has the entry of a build that has not ended.
extension ClusterHistory: ClusterBuilds {
    package func include(_ own: any RunningBuilds) { ownBuilds.fulfil(own) }

    package func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        guard store.entry(of: reference)?.created == created, let own = try ownBuilds.outcome?.get() else {
            return try await peers.follow(reference, created: created, write)
        }
        try await own.follow(reference, created: created, write)
    }

    package func cancel(_ reference: String) async {
        try? await ownBuilds.outcome?.get().cancel(reference)
        _ = await peers.change(.cancel(reference: reference))
    }
}

internal import Cluster
package import Interfaces

/// The history knows where builds run: only its home has the entry of a build that has not ended.
extension ClusterHistory: ClusterBuilds {
    package func include(_ builds: any RunningBuilds, at addresses: [String]) {
        own.builds.fulfil(builds)
        own.addresses.fulfil(addresses)
    }

    package func stopOrphans(of reference: String) async -> Bool {
        let wereHere = own.stopOrphans(reference)
        return await peers.change(.stopOrphans(reference)) || wereHere
    }

    package func otherCoordinators() async -> [(id: String, address: String)] {
        own.hasClusterKey ? await peers.clientAddresses() : []
    }

    package func follow(_ reference: String, created: Int64, _ write: @escaping LogWriter) async throws {
        guard store.entry(of: reference)?.created == created, let builds = try own.builds.outcome?.get() else {
            return try await peers.follow(reference, created: created, write)
        }
        try await builds.follow(reference, created: created, write)
    }

    package func cancel(_ reference: String) async {
        try? await own.builds.outcome?.get().cancel(reference)
        _ = await peers.change(.cancel(reference))
    }
}

package import CacheMap
package import ClusterModel
package import OCI
package import Solver
package import Telemetry

/// The cache records as the executor and the solver shell use them: `RecordIndex`, or a simulated index.
///
/// `RecordIndex` documents the members. Keys are scoped keys (`CacheKey.scoped`), except for that of `find`.
package protocol RecordProvider: Sendable {
    var invalidations: Invalidations { get }
    var meters: MetricCounters { get }
    var bucket: (any CacheBucket)? { get }

    func local(_ key: CacheKey) -> FoundRecord?
    func find(
        _ key: CacheKey, in scopes: [CacheScope], queriesAll: Bool, lookahead: PrefetchedRecords.Lookahead?,
        accepts: RecordIndex.Filter?
    ) async -> FoundRecord?
    func confirm(_ key: CacheKey, at peer: PeerID) async -> FoundRecord?
    func isValid(_ record: FoundRecord, in scope: CacheScope) -> Bool
    /// See `RootMembers.mayExist`.
    var mayHaveRootMember: Bool { get }

    func add(_ record: FoundRecord, key: CacheKey, aliases: [CacheKey], cost: Double, name: String) async throws
    func add(keyOnly records: [(record: FoundRecord, name: String)]) async throws
    func add(alias: CacheKey, reads: Lineage, to key: CacheKey) async throws

    func retain(_ layers: [Digest], for owner: String)
    func lease(layers: [Digest], to owner: String, releasing released: [String]) -> [Digest]
    /// Returns and forgets the peers at which the lookups of a build may still have leases.
    func takeQueriedPeers(of owner: String) -> Set<PeerID>
}

extension RecordProvider {
    package func takeQueriedPeers(of owner: String) -> Set<PeerID> { [] }

    package var bucket: (any CacheBucket)? { nil }

    package var mayHaveRootMember: Bool { true }
}

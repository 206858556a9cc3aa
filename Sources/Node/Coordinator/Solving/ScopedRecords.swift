internal import Authorization
internal import CacheMap
internal import ClusterCache
internal import ClusterModel
internal import Solver

/// The cache records that a build may read for one vertex: those of its own scope and of its ancestors.
///
/// A result with an access mark stays in its scope, unless that scope shares such results or the build has access to the
/// private sources in the mark. Both the vertex and the record decide whether it is secret: imported records have no
/// marker, and the graph does not show what a step found in a cache mount.
struct ScopedRecords: Sendable {
    private let records: any RecordProvider
    private let scope: CacheScope
    private let policies: ScopePolicies
    /// The scopes to search, nearest first.
    private let scopes: [CacheScope]
    private let mayRead: @Sendable (AccessMark) async -> Bool

    /// `isSecret` says whether the vertex or one of its ancestors declares a secret or an SSH agent.
    ///
    /// `mayRead` tells whether the build has access to the sources of a mark.
    init(
        _ records: any RecordProvider, in scope: CacheScope, policies: ScopePolicies, isSecret: Bool,
        mayRead: @escaping @Sendable (AccessMark) async -> Bool
    ) {
        self.records = records
        self.scope = scope
        self.policies = policies
        self.mayRead = mayRead
        scopes = scope.readable.filter { !isSecret || $0 == scope || policies.sharesSecretResults(of: $0) }
    }

    /// Whether the build may use a record of one of its readable scopes.
    func admits(_ record: FoundRecord) async -> Bool {
        if record.scope != scope, !policies.sharesSecretResults(of: record.scope) {
            let mark = record.result.lineage.accessMark.union(record.reads.accessMark)
            guard !mark.isSecret else { return false }
            if !mark.sources.isEmpty, await !mayRead(mark) { return false }
        }
        return records.isValid(record, in: scope)
    }

    /// Returns this node's own record.
    func local(_ key: CacheKey) async -> FoundRecord? {
        for scope in scopes {
            guard var record = records.local(key.scoped(scope)) else { continue }
            record.scope = scope
            if await admits(record) { return record }
        }
        return nil
    }

    /// Looks a key up in the cluster; see `RecordIndex.find`.
    ///
    /// Several scopes may hold different runs of the step. One that agrees with `runs` is preferred to a nearer one.
    func find(
        _ key: CacheKey, queriesAll: Bool, preferring runs: Lineage = Lineage(),
        lookahead: PrefetchedRecords.Lookahead? = nil,
        accepts: @escaping RecordIndex.Filter = { !$0.isKeyOnly }
    ) async -> FoundRecord? {
        if scopes.count > 1, runs[key] != nil {
            let preferred = await find(key, queriesAll: queriesAll, lookahead: lookahead) { record in
                guard !record.isKeyOnly, record.result.lineage.agrees(with: runs) else { return false }
                return await accepts(record)
            }
            if let preferred { return preferred }
        }
        return await records.find(key, in: scopes, queriesAll: queriesAll, lookahead: lookahead) {
            await admits($0) ? await accepts($0) : false
        }
    }
}

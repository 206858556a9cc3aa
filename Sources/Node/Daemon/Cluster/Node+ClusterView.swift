package import Authorization
internal import Bucket
internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Coordinator
internal import Dashboard
internal import Execution
package import Interfaces
internal import Login
internal import Tasks
internal import Wire

/// This node's view of the cluster, for the client API.
extension Node: ClusterView {
    package func members() async -> [MemberView] { await status.members() }

    package func builds(for viewer: BuildViewer = .unrestricted) async -> [BuildView] { builds.views(for: viewer) }

    package func activities(for viewer: BuildViewer = .unrestricted) async -> [ActivityView] {
        await activities.all(in: viewer.scope)
    }

    package func stopActivities(of reference: String, in scope: CacheScope) async -> Bool {
        await activities.stop(reference, in: scope)
    }

    package func counters() async -> NodeCounters {
        var counters = status.counters.current
        counters.bucket = status.bucket?.counters ?? [:]
        return counters
    }

    package func scopes(within scope: CacheScope) async -> [ScopeView] { await status.scopes(within: scope) }

    package func unansweredNodes(since start: ContinuousClock.Instant) async -> [String] {
        await peers.cluster.unansweredPeers(since: start)
    }

    package func policy(of identity: ClientIdentity) -> (isUntrusted: Bool, limits: [LimitView]) {
        status.policy(of: identity)
    }

    package func gossip(for viewer: BuildViewer = .unrestricted) async -> GossipView {
        await status.gossip(for: viewer)
    }

    package func links() async -> LinksView {
        let counters = await peers.links.counters()
        let reports = await peers.links.linkReports()
        return LinksView(counters, reports, name: peers.cluster.name(of:))
    }

    package var revokedIdentities: [String] { revocations.names }

    package func isRevoked(_ identity: String) -> Bool { revocations.revokes(identity) }

    package func waitUntilRevoked(_ identity: String) async throws {
        try await revocations.waitUntilRevoked(identity)
    }

    package func waitAfterRestart() async -> String? {
        if let refusal = status.findings.removal.refusal { return refusal }
        return await revocationGate?.refusal() ?? status.findings.settings.refusal
    }

    package func waitForRevocations() async -> String? {
        if let refusal = await waitAfterRestart() { return refusal }
        if await revocations.waitUntilCurrent() { return await settingsGate.refusalOfCall() }
        return "node \(settings.name) has not reached its cluster yet, so it does not know which clients are revoked; "
            + "try again, or use another node"
    }

    package func setRevoked(_ identity: String, _ isRevoked: Bool) async throws -> [String] {
        let unconfirmed = try await revocations.set(identity, isRevoked: isRevoked)
        guard let problem = await bucket?.storeRemovals() else { return unconfirmed }
        return unconfirmed + ["bucket (\(problem))"]
    }

    package func signToken(_ token: AccessToken, for purpose: AccessToken.Purpose) throws -> String {
        try peers.tokens.sign(token, for: purpose)
    }

    package func verifyToken(_ text: String, for purpose: AccessToken.Purpose) -> AccessToken? {
        peers.tokens.verify(text, for: purpose).flatMap { signIns.hasEnded($0) ? nil : $0 }
    }

    package func dashboardURL(isClientRemote: Bool) async -> String? {
        await dashboard.url(isClientRemote: isClientRemote)
    }

    package var registryHosts: [String] { settings.registryHosts(advertising: peers.address) }

    package func changeKeys(_ change: KeyChange) async throws -> [KeyView] {
        try await peers.keys.change(change)
        await settingsGate.copy?.sync()
        return await peers.keys.view
    }

    package func report(ofBuild reference: String?, for viewer: BuildViewer = .unrestricted) async -> BuildReport? {
        builds.report(of: reference, for: viewer)
    }

    package func diagnose() async -> [Finding] { await doctor.diagnoseCluster() }

    package func leave() async {
        await peers.cluster.leave()
        left.fulfil(())
    }
}

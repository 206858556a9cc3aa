package import Authorization
internal import Cluster
package import ClusterModel
internal import Dashboard
internal import Execution
package import HTTPServing
package import Interfaces
internal import Login
internal import SavedImages

/// Routes the requests on a node's HTTP port.
package struct Routes: Sendable {
    /// The paths of the registry, which `pull` serves.
    package static let registryPaths = DistributionRoutes.paths

    private let node: Node
    private let metrics: NodeMetrics
    private let records: @Sendable (BuildViewer) -> any DashboardHistoryReader

    /// `records` provides the finished builds for the dashboard.
    ///
    /// `certificateExpiry` returns the Unix time at which the node's current TLS certificate expires, if it has one.
    package init(
        node: Node, records: @escaping @Sendable (BuildViewer) -> any DashboardHistoryReader,
        certificateExpiry: @escaping @Sendable () -> Int?
    ) {
        self.node = node
        metrics = NodeMetrics(node, certificateExpiry: certificateExpiry)
        self.records = records
    }

    /// Responds to a request for one of the `registryPaths`, which `authorize` decides by its repository.
    package func pull(
        _ request: HTTPServerRequest, authorize: (_ repository: String?) -> PullAccess
    ) async -> HTTPServerResponse {
        // Only clients with credentials can be revoked.
        let hasCredentials = request.certificate != nil || request.headers["authorization"] != nil
        if hasCredentials, let refusal = await node.waitForRevocations() {
            return Self.registryPaths.failure(refusal, 503)
        }
        return await DistributionRoutes(index: node.savedImages, blobs: node.imageBackend.savedBlobs)
            .respond(request, authorize: authorize)
    }

    /// Responds to a request that the server has authorized.
    ///
    /// A new path needs a rule in `AccessRules`.
    package func respond(_ request: HTTPServerRequest, for viewer: BuildViewer) async -> HTTPServerResponse {
        switch request.path {
        case "/livez": return .text("ok")
        case "/readyz" where node.admissionGate.refusal != nil: return .text("draining", status: 503)
        case "/readyz" where node.status.findings.removal.refusal != nil: return .text("removed", status: 503)
        case "/readyz" where node.settingsGate.refusal != nil: return .text("cannot use the settings", status: 503)
        case "/readyz": return node.isJoining ? .text("joining", status: 503) : .text("ok")
        case "/api/v1/load": return await node.loadResponse(query: request.query)
        case AccessRules.loginPath where node.settings.process.httpHasTLS:
            // A node that starts could otherwise apply rules that the cluster has replaced.
            if let refusal = await node.waitForRevocations() { return .text(refusal, status: 503) }
            return await node.logins.respond(request)
        case AccessRules.signInPath where node.settings.process.httpHasTLS:
            // A node that starts could otherwise admit a revoked person, or a code that was used.
            if let refusal = await node.waitForRevocations() { return .text(refusal, status: 503) }
            return await node.signIns.respond(request)
        case AccessRules.joinPath where node.settings.process.httpHasTLS:
            // A node that starts could otherwise admit a revoked token, or give away a key that was replaced.
            if let refusal = await node.waitForRevocations() { return .text(refusal, status: 503) }
            return await node.joins.respond(request)
        case AccessRules.loginPath, AccessRules.signInPath, AccessRules.joinPath:
            return .text("a login needs TLS; start the node with --http HOST:PORT and the --tls flags", status: 403)
        case "/metrics": return await metrics.response(for: viewer)
        default:
            let dashboard = DashboardRoutes(
                cluster: node.dashboard.cluster, records: records(viewer), images: node.images, viewer: viewer)
            return await dashboard.respond(request) ?? .text("not found", status: 404)
        }
    }
}

/// The role that each gRPC method and each HTTP path needs.
///
/// Whatever is not listed here is served to nobody.
package enum AccessRules {
    /// The method that starts a build.
    package static let solve = "moby.buildkit.v1.Control/Solve"

    private static let services: [String: [Role: [String]]] = [
        "moby.buildkit.v1.Control": [
            .read: ["Info", "ListWorkers", "DiskUsage", "Status", "ListenBuildHistory"],
            .build: ["Solve", "Session", "UpdateBuildHistory"],
            .admin: ["Prune"],
        ],
        "moby.buildkit.v1.frontend.LLBBridge": [
            .build: [
                "Ping", "Inputs", "ResolveImageConfig", "ResolveSourceMeta", "Solve", "Evaluate", "ReadFile", "ReadDir",
                "StatFile", "NewContainer", "ReleaseContainer", "ExecProcess", "ReadFileContainer", "ReadDirContainer",
                "StatFileContainer", "Warn", "Return",
            ]
        ],
        "containerd.services.content.v1.Content": [
            .read: ["Info", "List", "Read", "Status", "ListStatuses"],
            .build: ["Write", "Abort"],
            .admin: ["Update", "Delete"],
        ],
        "opentelemetry.proto.collector.trace.v1.TraceService": [.build: ["Export"]],
        "grpc.health.v1.Health": [.read: ["Check", "List", "Watch"]],
        "peerbuild.v1.Builds": [
            .read: ["Watch", "Attach", "Why", "Repeats", "Diff", "Waste"], .build: ["HandOver", "Cancel"],
            .admin: ["Revoke"],
        ],
        "peerbuild.v1.Images": [.read: ["List", "Inspect"], .build: ["Remove", "Push"]],
        "peerbuild.v1.Administration": [
            .noAccess: ["ClientAddresses"],
            .admin: [
                "ListSettings", "ApplySettings", "CreateJoinToken", "ListJoinTokens", "RevokeJoinToken", "RemoveNodes",
            ],
        ],
        "peerbuild.v1.Cluster": [
            .noAccess: ["WhoAmI"],
            .read: ["Status", "Explain", "DiskUsage", "IssueToken"],
            .build: ["Diagnose"],
            .admin: ["Drain", "DrainFully", "Leave", "Keys", "RevokeIdentity", "Prune"],
        ],
    ]

    /// The role for an `UpdateBuildHistory` that only finalizes a record, which changes nothing.
    ///
    /// buildx sends it before it reads a record's trace.
    package static let finalizeHistory = Role.read

    /// The role for pulls of saved images.
    package static let pull = Role.read

    /// The methods that need only the role `build` from a client with a cache scope, to which they are then limited.
    package static let limitedToScope: Set<String> = ["moby.buildkit.v1.Control/Prune", "peerbuild.v1.Cluster/Prune"]

    /// The methods that hand out cached results or saved images, which may have been revoked whoever the client is.
    package static let usingResults: Set<String> = [solve, "peerbuild.v1.Images/Push"]

    /// The path that exchanges an OIDC token for a certificate.
    package static let loginPath = "/api/v1/login"
    /// The path of all steps of a person's sign-in.
    package static let signInPath = "/api/v1/sign-in"
    /// The path at which a machine redeems a join token.
    package static let joinPath: String = "/api/v1/join"

    /// The paths that need no client certificate, because Kubernetes probes and clients that log in have none.
    ///
    /// Their responses reveal nothing about builds.
    package static let openPaths: Set<String> = ["/livez", "/readyz", loginPath, signInPath, joinPath]
    /// The paths with totals, which show no build.
    package static let metricsPaths: Set<String> = ["/metrics", "/api/v1/load"]
    /// The paths with the dashboard's data, whose clients may have a dashboard token instead of a certificate.
    package static let dashboardPaths: Set<String> = [
        "/live/events", "/live/builds", "/live/build", "/live/why", "/live/explain", "/live/log", "/live/images",
        "/live/details", "/live/diff", "/live/waste", "/live/repeats", "/live/project", "/live/usage", "/live/search",
    ]
    /// The extensions of the dashboard's static files, which need no role: they have no data, and send the token.
    private static let assetExtensions = [".html", ".css", ".js", ".svg"]

    /// Whether a client whose certificate has expired may still call a method on a connection on which its build runs.
    package static func mayFinishBuild(_ method: String) -> Bool {
        method != solve && !method.hasPrefix("peerbuild.v1.Images/") && method != "peerbuild.v1.Cluster/IssueToken"
    }

    /// Returns the role that a method, given as `SERVICE/METHOD`, needs.
    package static func role(forMethod name: String) -> Role? {
        let parts = name.split(separator: "/", maxSplits: 1).map(String.init)
        guard parts.count == 2 else { return nil }
        return services[parts[0]]?.first { $0.value.contains(parts[1]) }?.key
    }

    /// Whether a path belongs to the OCI distribution API, whose clients may have a pull token instead of a certificate.
    package static func isRegistryPath(_ path: String) -> Bool { path == "/v2" || path.hasPrefix("/v2/") }

    /// Returns the role that an HTTP path needs.
    package static func role(forPath path: String) -> Role? {
        if openPaths.contains(path) { return .noAccess }
        if metricsPaths.contains(path) { return .metrics }
        if isRegistryPath(path) { return pull }
        if dashboardPaths.contains(path) { return .read }
        return path == "/" || assetExtensions.contains { path.hasSuffix($0) } ? .noAccess : nil
    }
}

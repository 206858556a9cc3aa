package import Authorization
package import ClusterModel
package import OCI

/// The node's side of `peerbuild status`, `explain`, `drain`, `du` and related commands.
///
/// ControlAPI serves it as `peerbuild.v1.Cluster`; `Node` implements it.
package protocol ClusterView: Sendable {
    func members() async -> [MemberView]
    func builds(for viewer: BuildViewer) async -> [BuildView]
    /// Returns the image pushes and orphaned steps of all nodes, oldest first; a peer's appear after a few seconds.
    func activities(for viewer: BuildViewer) async -> [ActivityView]
    /// Stops those with a reference in `scope` and its descendants, on all nodes; false if there are none.
    func stopActivities(of reference: String, in scope: CacheScope) async -> Bool
    func counters() async -> NodeCounters
    /// Returns what a cache scope and its descendants have used on all live nodes.
    func scopes(within scope: CacheScope) async -> [ScopeView]
    /// Returns the names of the nodes that have left a call unanswered since `start`, for a command that asks all.
    func unansweredNodes(since start: ContinuousClock.Instant) async -> [String]
    /// Returns what this node's configuration means for the builds of a client.
    func policy(of identity: ClientIdentity) -> (isUntrusted: Bool, limits: [LimitView])
    func gossip(for viewer: BuildViewer) async -> GossipView
    func links() async -> LinksView
    /// Changes the cluster keys on all live members, and returns the key ring once all have the change.
    func changeKeys(_ change: KeyChange) async throws -> [KeyView]
    /// The names of the revoked client identities; a trailing `*` matches any text.
    var revokedIdentities: [String] { get }
    func isRevoked(_ identity: String) -> Bool
    /// Returns once an identity is revoked; throws `CancellationError`.
    func waitUntilRevoked(_ identity: String) async throws
    /// Waits briefly until a starting node has the cluster's revocations; returns a client's error if it has not.
    func waitForRevocations() async -> String?
    /// Like `waitForRevocations`, but only for a node that has restarted and may have missed some.
    func waitAfterRestart() async -> String?
    /// Revokes or restores a client identity on all members, and returns the live ones that did not confirm it.
    func setRevoked(_ identity: String, _ isRevoked: Bool) async throws -> [String]
    /// Returns the text of a token, which all members accept for that purpose.
    func signToken(_ token: AccessToken, for purpose: AccessToken.Purpose) throws -> String
    /// Returns the token, which may have expired, if a member has signed the text for that purpose.
    func verifyToken(_ text: String, for purpose: AccessToken.Purpose) -> AccessToken?
    /// Returns the URL at which a client can open the dashboard, or nil if the node knows none.
    func dashboardURL(isClientRemote: Bool) async -> String?
    /// The `HOST[:PORT]` names from which clients pull saved images.
    var registryHosts: [String] { get }
    /// Returns the report of a build that this node coordinated, by default the last one.
    ///
    /// Nil if it is unknown, or hidden from the viewer.
    func report(ofBuild reference: String?, for viewer: BuildViewer) async -> BuildReport?
    /// Cordons or uncordons a member.
    ///
    /// Throws if no member has that name or it does not respond.
    func setDraining(node: String, _ draining: Bool) async throws
    /// Drains a member, by default this node, and reports progress.
    ///
    /// Without `timeout`, the member's own drain timeout applies.
    ///
    /// Throws like `setDraining`, and also if the member is uncordoned in the meantime or `onProgress` throws.
    func drain(
        node: String?, within timeout: Duration?, onProgress: @escaping @Sendable (DrainProgress) async throws -> Void
    ) async throws
    /// Has every member check its machine and its connections to other members.
    ///
    /// Takes seconds if something is broken.
    func diagnose() async -> [Finding]
    /// Leaves the cluster and stops this node.
    func leave() async
    /// Sends the request concurrently to the nodes, by name or id, or to all if `nodes` is empty.
    ///
    /// Throws if a name matches no member or `onEvent` throws. A node that fails is reported as an event.
    func usage(
        _ request: UsageRequest, at nodes: [String],
        onEvent: @escaping @Sendable (_ node: String, UsageEvent) async throws -> Void
    ) async throws
}

// The messages of `peerbuild status`; Protos/peerbuild/status.proto describes their fields.
package typealias MemberView = Peerbuild_V1_Member
package typealias GossipView = Peerbuild_V1_Gossip
package typealias SeedView = Peerbuild_V1_Seed
package typealias KeyView = Peerbuild_V1_Key
package typealias BuildView = Peerbuild_V1_RunningBuild
/// An image push, or the steps of a build that has lost its coordinator.
package typealias ActivityView = Peerbuild_V1_Activity
package typealias ScopeView = Peerbuild_V1_ScopeStatus
package typealias LimitView = Peerbuild_V1_Limit
package typealias NodeCounters = Peerbuild_V1_Counters

extension MemberView {
    package var isSelf: Bool { self_p }
}

/// The counters and the open links of the peer transport.
package struct LinksView: Sendable, Hashable {
    /// Dots in the names separate levels of the JSON output.
    package var counters: [String: UInt64] = [:]
    package var links: [Peerbuild_V1_PeerLink] = []

    package init() {}
}

/// An operation on the cluster keys.
package enum KeyChange: Sendable {
    case list
    /// Adds a key (32 bytes in base64), which is accepted for decryption from now on.
    case install(String)
    /// Encrypts with the key that has this fingerprint prefix.
    case use(String)
    case remove(String)
    /// Encrypts with this key, or else with a new one, and retires all others.
    case rotate(String?)
}

/// The placement of each vertex of a build, with its reasons.
package struct BuildReport: Sendable, Hashable {
    package var reference: String
    package var coordinator: String
    package var vertices: [Vertex]
    /// The bytes transferred for the export.
    package var exportMoved = TransferredBytes()
    /// Names of the nodes that served bytes.
    package var servers: [Holder: String] = [:]
    /// Whether the build has ended here without a result, so that another coordinator may have continued it.
    package var hasFailed = false

    /// The time since its start, and that of its exports.
    package var seconds: Double = 0
    package var exportSeconds: Double = 0
    /// The layers of the images that it has exported, by platform.
    package var images: [String: [Layer]] = [:]

    /// A layer that a step has made, and where its manifest can be found later.
    package struct Layer: Sendable, Hashable {
        /// Nil if only a registry or a remote cache has it.
        package var id: Digest?
        package var holders: [PeerID]
        package var vertex: Digest?
        /// The images in registries that it may be from.
        package var images: [String]
        /// The size of its files; 0 without an ID.
        package var bytes: Int64

        package init(_ layer: LayerDescriptor, holders: [Holder], vertex: Digest?, images: [String] = []) {
            id = layer.isLazy ? nil : layer.id
            bytes = layer.isLazy ? 0 : layer.bytes
            self.images = images
            self.holders = Array(holders.nodes.prefix(3))
            self.vertex = vertex
        }
    }

    /// The last measurement of a step that is running.
    package struct Running: Sendable, Hashable {
        package var usage: StepUsage
        package var lastOutput: String
        package var silentSeconds: Double

        package init(usage: StepUsage, lastOutput: String, silentSeconds: Double) {
            self.usage = usage
            self.lastOutput = lastOutput
            self.silentSeconds = silentSeconds
        }
    }

    /// The bytes transferred for all vertices and the export.
    package var moved: TransferredBytes { vertices.reduce(exportMoved) { $0 + $1.moved } }

    package init(reference: String, coordinator: String, vertices: [Vertex] = []) {
        self.reference = reference
        self.coordinator = coordinator
        self.vertices = vertices
    }

    /// One vertex of the report.
    package struct Vertex: Sendable, Hashable {
        package var digest: String
        package var name: String
        /// The node that executed it or held its cache record.
        package var node: String
        package var outcome: Outcome
        package var seconds: Double = 0
        package var moved = TransferredBytes()
        package var candidates: [Candidate] = []
        /// The number of placements; more than 1 if an executor was lost.
        package var attempts = 1
        /// The starts of its process, oldest first.
        package var starts: [StepStart] = []
        /// The time from when its inputs were ready until it first started.
        package var queuedSeconds: Double?
        /// The sum over the runs of its container; nil for other operations, and for cache hits.
        package var usage: StepUsage?
        /// Nil after the container's end, except for a cancelled step.
        package var running: Running?
        /// The layers that it has added; empty while the build runs.
        package var layers: [Layer] = []
        package var isOnCriticalPath: Bool = false

        package init(digest: String, name: String, node: String, outcome: Outcome) {
            self.digest = digest
            self.name = name
            self.node = node
            self.outcome = outcome
        }
    }

    package enum Outcome: String, Sendable {
        case executed
        /// Read by the coordinator from its client or the web: a directory, an OCI layout or a download.
        case loaded
        case cachedLocal = "cached-local"
        case cachedPeer = "cached-peer"
        /// A later step was a cache hit, so no node was asked for this one.
        case cached
        /// Another build of this node, or another node, was already running it.
        case merged
        case failed
        /// Still queued or running, or cancelled.
        case unfinished

        package var isCached: Bool { self == .cachedLocal || self == .cachedPeer || self == .cached }
    }

    /// A node that was considered, with the terms of its score in seconds.
    package struct Candidate: Sendable, Hashable {
        package var node: String
        package var queueDelaySeconds: Double
        package var bytesToPull: Int64
        package var scoreSeconds: Double

        package init(node: String, queueDelaySeconds: Double, bytesToPull: Int64, scoreSeconds: Double) {
            self.node = node
            self.queueDelaySeconds = queueDelaySeconds
            self.bytesToPull = bytesToPull
            self.scoreSeconds = scoreSeconds
        }
    }
}

/// The progress of a node's drain.
package struct DrainProgress: Sendable, Hashable {
    /// Whether the drain continues and, once it has ended, whether the node can stop without losing anything.
    package enum State: Int, Sendable {
        case underWay, complete, incomplete
    }

    package var state: State
    /// One line for the user, which names the node.
    package var text: String

    package init(_ state: State, _ text: String) {
        self.state = state
        self.text = text
    }
}

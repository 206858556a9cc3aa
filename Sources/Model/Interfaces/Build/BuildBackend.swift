package import ClusterModel
package import LLB
package import OCI
package import SourcePolicies
package import Transfer

/// Runs builds for the client API.
///
/// ControlAPI calls it; `BuildController` implements it.
package protocol BuildBackend: Sendable {
    /// This node as a BuildKit worker.
    var worker: WorkerDescription { get }
    /// The resources that the node divides among its clients.
    var shares: NodeShares { get }
    /// Registers a build under the reference that its client chose.
    ///
    /// Nothing runs yet.
    func beginBuild(_ request: BuildRequest) async throws -> any BuildHandle
    /// Revokes the selected results on all nodes, and returns the generation of the revocation.
    ///
    /// `failure` says why later builds on other nodes may still get the results; nil if none can.
    func revoke(_ selection: ResultSelection) async -> (generation: Int64, failure: String?)
    /// Returns the list of a layer's files, without moving the layer; nil if no node or bucket has it.
    func manifest(of layer: Digest, from holders: [PeerID]) async -> LayerManifest?
    /// Whether a build in a scope needs no credentials for an image; false if its registry does not answer.
    func isPublic(_ image: Reference, in scope: CacheScope) async -> Bool
}

/// A running build, from the `Control.Solve` request to its response.
package protocol BuildHandle: AnyObject, Sendable {
    /// Applies the outcome of checking a request's options: it warns about them, or throws a denial.
    func admit(_ options: OptionCheck) throws(BuildError)
    /// Adds remote caches that the build imports from now on.
    func read(_ caches: [CacheOption]) async throws
    /// Loads a definition without running it.
    ///
    /// The build's source policies and `policies` are applied to its sources.
    func load(_ definition: Pb_Definition, policies: [SourcePolicy]) async throws -> BuildReference
    /// Runs a frontend to completion.
    ///
    /// The resulting graph is not evaluated.
    func runFrontend(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition]
    ) async throws -> BuildResult
    /// Runs `body`, which serves a frontend that is not built in, and returns its result.
    ///
    /// Provenance attributes the definitions and images that `body` and its child tasks request to that frontend.
    func recordingFrontend(
        _ name: String, attributes: [String: String], inputs: [String: Pb_Definition],
        _ body: () async throws -> BuildResult
    ) async throws -> BuildResult
    /// Executes the steps that the reference needs.
    func evaluate(_ reference: BuildReference) async throws
    /// Reads a file of the reference's snapshot; `range` is in bytes.
    func readFile(_ reference: BuildReference, path: String, range: Range<Int64>?) async throws -> [UInt8]
    func stat(_ reference: BuildReference, path: String) async throws -> FileStat
    /// Lists a directory, sorted by name.
    func readDirectory(_ reference: BuildReference, path: String, pattern: String?) async throws -> [FileStat]
    /// Applies the source policies and resolves the source: an image to its digest and config, a git ref to a commit.
    func resolveSource(_ query: SourceQuery, policies: [SourcePolicy]) async throws -> ResolvedSource
    /// Creates a container that mounts results of the build, which are evaluated first.
    ///
    /// The end of the build releases it at the latest.
    func newContainer(_ request: ContainerRequest) async throws -> any BuildContainer
    /// Evaluates the result, runs the exporters and returns the exporter response. Ends `events`.
    func run(exporting result: BuildResult) async throws -> [String: String]
    /// Replaces `run` in a dry run: reports what evaluating the frontend's result would do, and ends the build.
    ///
    /// The frontend's error is thrown, unless the dry run has refused one of its requests. The caller then abandons the
    /// build.
    func finishDryRun(_ outcome: Result<BuildResult, any Error>) async throws -> DryRunReport
    /// Runs `body`, and fails with the node's reason if the node stops the build in the meantime.
    ///
    /// Any other end of the build cancels `body`.
    func untilStopped<Value: Sendable>(_ body: @escaping @Sendable () async throws -> Value) async throws -> Value
    /// Ends the build with an error and cancels its running steps.
    ///
    /// Ends `events`.
    func abandon(reason: String) async
    /// Ends the build on this node.
    ///
    /// Its steps keep running for a grace period, so that the next coordinator can join them.
    func handOver() async
    /// Streams all events from the start of the build.
    ///
    /// Several clients may call it, also after the build has ended.
    func events() -> AsyncStream<BuildEvent>
    /// Adds a warning to a vertex.
    func warn(_ warning: BuildWarning) async
    /// The responses of the finished exporters, by their index in the request.
    ///
    /// `run` returns them merged.
    var exportResponses: [Int: [String: String]] { get }
    /// The peers that have run an exporter, and so have the documents of its image.
    var exportNodes: [PeerID] { get }
    /// Returns each platform's provenance for the history record, by platform id.
    ///
    /// The id of a single-platform result is empty.
    func recordProvenance(of result: BuildResult) async throws -> [String: RecordedStatement]
    /// The build and its steps in the line format of `DashboardStream`; nil if the dashboard does not show the build.
    var timelineText: [UInt8]? { get }
    /// Where its steps have run so far, and why.
    var report: BuildReport { get }
    /// Returns the inputs of the steps' cache keys, once, after the build has ended.
    ///
    /// Nil if there are none or too many.
    func recordInputs() async -> RecordedInputs?
    /// The encoded lineage of all results that the build made or used; nil until it has ended.
    var recordedLineage: [UInt8]? { get }
}

/// An in-toto predicate that a history record refers to.
package struct RecordedStatement: Sendable, Hashable {
    /// Such as `https://slsa.dev/provenance/v1`.
    package var predicateType: String
    /// The predicate's JSON.
    package var predicate: [UInt8]

    package init(predicateType: String, predicate: [UInt8]) {
        self.predicateType = predicateType
        self.predicate = predicate
    }
}

extension BuildHandle {
    /// Loads a definition with only the build's own source policies.
    package func load(_ definition: Pb_Definition) async throws -> BuildReference {
        try await load(definition, policies: [])
    }
}

/// A decoded `Control.Solve` request.
package struct BuildRequest: Sendable {
    package var identity: BuildIdentity
    /// The client's session; nil only if the request names none.
    ///
    /// The API has already waited for it to open.
    package var session: (any ClientSession)?
    /// Finds other sessions on this node, because a graph may read directories of the client that produced part of it.
    package var findSession: SessionFinder = { _ in nil }
    /// The frontend that produces the graph; empty if the client sends the graph or drives the gateway.
    package var frontend = ""
    package var attributes: [String: String] = [:]
    /// Named input graphs for the frontend.
    package var inputs: [String: Pb_Definition] = [:]
    package var exporters: [ExporterRequest] = []
    /// Whether the session chooses additional exporters and receives the exporter response.
    package var usesSessionExporter = false
    /// Policies for all sources of the build.
    package var sourcePolicies: [SourcePolicy] = []
    /// The id of the session that serves source policy decisions; empty for none.
    package var policySession = ""
    package var cacheImports: [CacheOption] = []
    package var cacheExports: [CacheOption] = []
    /// The outcome of checking the request as the client has sent it.
    package var options = OptionCheck()
    /// Writes the audit record for an option that is denied.
    package var auditDenial: @Sendable () -> Void = {}
    package var listing = BuildListing(isListed: true)
    /// Whether it must run, record and export nothing.
    package var isDryRun = false
    /// Whether steps reach the network only through the recording proxy.
    package var usesProxyNetwork = false
    package var compatibility = CompatibilityVersion.current
    /// The client's support for failover.
    package var client = ClientTraits()

    /// Returns the session with an id; nil if it does not open within a short timeout.
    package typealias SessionFinder = @Sendable (_ id: String) async throws -> (any ClientSession)?

    package init(_ identity: BuildIdentity, session: (any ClientSession)? = nil) {
        self.identity = identity
        self.session = session
    }

    /// The build's id, as the client API and the history spell it.
    package var reference: String { identity.id.rawValue }
}

/// One `--output`.
package struct ExporterRequest: Sendable, Hashable {
    package var type: ExporterType
    package var attributes: [String: String]

    package init(type: ExporterType, attributes: [String: String]) {
        self.type = type
        self.attributes = attributes
    }
}

/// The name of an exporter, as in `--output type=NAME`.
///
/// Clients may send any name; `ExporterRegistry` lists the supported ones.
package struct ExporterType: Sendable, Hashable, ExpressibleByStringLiteral, CustomStringConvertible {
    package static let image: Self = "image"
    package static let oci: Self = "oci"
    package static let docker: Self = "docker"

    package let description: String

    package init(_ name: String) { description = name }
    package init(stringLiteral name: String) { self.init(name) }
}

/// One `--cache-from` or `--cache-to`.
package struct CacheOption: Sendable, Hashable {
    package var type: String
    package var attributes: [String: String]

    package init(type: String, attributes: [String: String]) {
        self.type = type
        self.attributes = attributes
    }
}

/// A handle on one output of a lazily evaluated graph.
///
/// A scratch reference is empty.
package struct BuildReference: Sendable, Hashable {
    /// Unique in its build; empty for scratch.
    package var id: String
    /// The definition that produces it, with metadata and source map.
    package var definition: Pb_Definition

    package init(id: String, definition: Pb_Definition) {
        self.id = id
        self.definition = definition
    }

    package static let scratch = BuildReference(id: "", definition: Pb_Definition())
    package var isScratch: Bool { id.isEmpty }
}

/// The result of a frontend or client: one reference, or one per platform, with metadata.
package struct BuildResult: Sendable {
    package var references: References
    /// Keys of BuildKit's result metadata, such as `containerimage.config`.
    package var metadata: [String: [UInt8]]
    /// The attestations by platform id, in export order.
    package var attestations: [String: [Attestation]] = [:]

    package enum References: Sendable {
        /// Nothing was built, as in a client's probe.
        case none
        case single(BuildReference)
        /// Keyed by platform id, such as `linux/amd64`.
        case platforms([String: BuildReference])
    }

    /// All references in a stable order, those of attestations last.
    package var allReferences: [BuildReference] {
        let trees: [BuildReference] =
            switch references {
            case .none: []
            case .single(let reference): [reference]
            case .platforms(let references): references.sorted { $0.key < $1.key }.map(\.value)
            }
        return trees + attestationReferences
    }

    /// The references that hold attestations.
    package var attestationReferences: [BuildReference] {
        attestations.sorted { $0.key < $1.key }.flatMap(\.value).compactMap {
            if case .tree(let reference) = $0.contents { reference } else { nil }
        }
    }

    /// Whether it has a reference per platform, even if there is only one platform.
    package var isMultiPlatform: Bool {
        if case .platforms = references { true } else { false }
    }

    package init(references: References, metadata: [String: [UInt8]] = [:]) {
        self.references = references
        self.metadata = metadata
    }
}

/// A request for the metadata of a source.
package struct SourceQuery: Sendable {
    package var source: Pb_SourceOp
    /// Nil for the node's platform.
    package var platform: Platform?
    /// `default`, `pull` or `local`; empty for the source's own mode.
    package var resolveMode = ""
    /// Whether to return an image's config in addition to its digest.
    package var needsConfig = true
    /// The predicate types to return with an image's attestation chain; nil if no chain is requested.
    package var attestedTypes: Set<String>?
    /// The hash to compute of an HTTP source, for a caller that verifies its signature.
    package var hashRequest: SuffixedHash.Request?

    package init(_ source: Pb_SourceOp, platform: Platform? = nil) {
        self.source = source
        self.platform = platform
    }
}

/// A source after resolution.
package struct ResolvedSource: Sendable {
    package var source: Pb_SourceOp
    package var digest: Digest?
    package var config: [UInt8]
    /// The file name of an HTTP source.
    package var filename = ""
    /// The modification time of an HTTP source, or the time of a commit, in seconds since 1970.
    package var modified: Int64?
    /// The requested hash of an HTTP source.
    package var hash: SuffixedHash?
    /// The resolved ref of a git source.
    package var commit: Commit?
    /// The attestation chain of an image, if requested.
    package var attestations: AttestationChain?
    /// Set if the resolution may be stale, with the reason.
    package var warning: String?

    /// The objects that a git ref resolves to.
    package struct Commit: Sendable, Hashable {
        /// The full name of the ref, such as `refs/tags/v1`.
        package var ref: String
        /// The commit or annotated tag that the ref points to.
        package var object: String
        /// The commit of an annotated tag; nil for a commit.
        package var commit: String?
        /// The bytes of the commit and of the annotated tag, if requested.
        package var commitObject: [UInt8] = []
        package var tagObject: [UInt8] = []

        package init(ref: String, object: String, commit: String?) {
            self.ref = ref
            self.object = object
            self.commit = commit
        }
    }

    package init(source: Pb_SourceOp, digest: Digest?, config: [UInt8]) {
        self.source = source
        self.digest = digest
        self.config = config
    }
}

/// One file's metadata; `mode` is `st_mode`.
package struct FileStat: Sendable, Hashable {
    package var path: String
    package var mode: UInt32
    package var uid: UInt32 = 0
    package var gid: UInt32 = 0
    package var size: Int64
    /// Nanoseconds since 1970.
    package var modified: Int64 = 0
    package var linkName = ""
    package var deviceMajor: Int64 = 0
    package var deviceMinor: Int64 = 0
    package var xattrs: [String: [UInt8]] = [:]

    package init(path: String, mode: UInt32, size: Int64 = 0) {
        self.path = path
        self.mode = mode
        self.size = size
    }
}

/// A node as a BuildKit worker record describes it.
package struct WorkerDescription: Sendable {
    package var id: String
    package var labels: [String: String]
    /// The first one is the default platform of builds.
    package var platforms: [Platform]
    package var version: String
    /// The version of the built-in Dockerfile frontend; empty if there is none.
    package var dockerfileVersion = ""
    /// The devices that steps may request.
    package var devices: [Device] = []
    /// The garbage collection policies, in the order in which they apply.
    package var gcPolicies: [GCPolicy] = []

    /// A device of the Container Device Interface.
    package struct Device: Sendable, Hashable {
        /// `VENDOR/CLASS=NAME`.
        package var name: String
        package var annotations: [String: String]
        /// Whether builds may use it without the `device` entitlement.
        package var isAllowed: Bool

        package init(name: String, annotations: [String: String] = [:], isAllowed: Bool = false) {
            self.name = name
            self.annotations = annotations
            self.isAllowed = isAllowed
        }
    }

    package init(id: String, labels: [String: String], platforms: [Platform], version: String) {
        self.id = id
        self.labels = labels
        self.platforms = platforms
        self.version = version
    }
}

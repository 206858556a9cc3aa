package import ClusterModel
package import LLB
package import OCI
package import SourcePolicies

/// What the client API needs of a node to run builds of BuildKit's clients.
///
/// `BuildKitAPI` calls it; `BuildController` implements it.
package protocol BuildBackend: Sendable {
    /// This node as a BuildKit worker.
    var worker: WorkerDescription { get }
    /// Registers a build under its client-chosen reference, before anything else of it happens.
    func beginBuild(_ request: BuildRequest) async throws -> any BuildHandle
}

/// A build under way, from `Control.Solve` to its answer.
package protocol BuildHandle: AnyObject, Sendable {
    /// From now on the build takes results from these caches, too.
    func read(_ caches: [CacheOption]) async throws
    /// Loads a definition lazily: nothing runs. Its sources are what the build's policies and `policies` make of them.
    func load(_ definition: Pb_Definition, policies: [SourcePolicy]) async throws -> BuildReference
    /// Runs a frontend to its end; the graph that comes of it stays lazy. `session` may be nil for builds without local
    /// files.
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
    /// Executes what the reference needs.
    func evaluate(_ reference: BuildReference) async throws
    /// Reads a file of the reference's tree; `range` is in bytes.
    func readFile(_ reference: BuildReference, path: String, range: Range<Int64>?) async throws -> [UInt8]
    func stat(_ reference: BuildReference, path: String) async throws -> FileStat
    /// Entries of a directory, sorted by name.
    func readDirectory(_ reference: BuildReference, path: String, pattern: String?) async throws -> [FileStat]
    /// Resolves a source, as policies leave it, to what it is now: images to digest and config, git refs to a commit.
    func resolveSource(_ query: SourceQuery, policies: [SourcePolicy]) async throws -> ResolvedSource
    /// Makes a container over results of the build, running what they need; the build's end releases it at the latest.
    func newContainer(_ request: ContainerRequest) async throws -> any BuildContainer
    /// Evaluates the result, runs the exporters and returns the exporter response. Ends `events`.
    func run(exporting result: BuildResult) async throws -> [String: String]
    /// Runs a part of the build, or waits for its client; when the node stops builds it ends with the reason.
    func untilStopped<Value: Sendable>(_ body: @escaping @Sendable () async throws -> Value) async throws -> Value
    /// Ends the build with an error of the client or of the build; running steps are cancelled. Ends `events`.
    func abandon(reason: String) async
    /// Ends the build at this node; its running steps go on for a while, so that its next home can join them.
    func handOver() async
    /// Everything that happens, from the beginning; may be asked for by several clients, also after the end.
    func events() -> AsyncStream<BuildEvent>
    /// Adds a warning to a vertex.
    func warn(_ warning: BuildWarning) async
    /// What each exporter that is done answered, by its place in the request; `run` gives them as one.
    var exportResponses: [Int: [String: String]] { get }
    /// The provenance of each platform's tree, for the build's record; keyed by platform id, empty for a single tree.
    func recordProvenance(of result: BuildResult) async throws -> [String: RecordedStatement]
    /// The build and its steps in the lines of `LiveCluster`, for its record; nil when the live page does not show it.
    var timelineText: [UInt8]? { get }
    /// What counted for the keys of its steps, once, after its end; nil when that is nothing or too much.
    func recordInputs(_ masks: RecordedInputs.Masks) -> RecordedInputs?
}


/// An in-toto predicate that a build's record refers to.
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
    /// Loads a definition for which only the build's own policies hold.
    package func load(_ definition: Pb_Definition) async throws -> BuildReference {
        try await load(definition, policies: [])
    }
}

/// `Control.Solve` without its wire form.
package struct BuildRequest: Sendable {
    package var identity: BuildIdentity
    /// The client's session; waits for it are the API's business, so this is nil only for builds that named none.
    package var session: (any ClientSession)?
    /// Finds other sessions of this node: a graph may read directories of the client that made a part of it.
    package var findSession: SessionFinder = { _ in nil }
    /// What is to make the graph; empty when the client does it, or sent it.
    package var frontend = ""
    package var attributes: [String: String] = [:]
    /// Graphs that the client gives to frontends, by name.
    package var inputs: [String: Pb_Definition] = [:]
    package var exporters: [ExporterRequest] = []
    /// Whether the session is asked for more exporters, and told what came of all.
    package var usesSessionExporter = false
    /// Rules for all sources of the build.
    package var sourcePolicies: [SourcePolicy] = []
    /// The session whose client decides about each source; empty for none.
    package var policySession = ""
    package var cacheImports: [CacheOption] = []
    package var cacheExports: [CacheOption] = []
    /// Probes of a client: not worth a line in history.
    package var isInternal = false
    package var compatibility = CompatibilityVersion.current
    /// Whether the build may outlive this node, and how.
    package var client = ClientTraits()

    /// Gives the session of an id; nil when there is none and none comes soon.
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

/// A handle on one output of a lazy graph; `isScratch` references hold nothing.
package struct BuildReference: Sendable, Hashable {
    /// Unique in its build; empty for scratch.
    package var id: String
    /// The definition that makes it, with metadata and source map.
    package var definition: Pb_Definition

    package init(id: String, definition: Pb_Definition) {
        self.id = id
        self.definition = definition
    }

    package static let scratch = BuildReference(id: "", definition: Pb_Definition())
    package var isScratch: Bool { id.isEmpty }
}

/// What a frontend or client made: one reference, or one a platform, with metadata.
package struct BuildResult: Sendable {
    package var references: References
    /// Keys of BuildKit's result metadata, such as `containerimage.config`.
    package var metadata: [String: [UInt8]]
    /// What is stated about each platform's tree, by platform id, in the order in which it is exported.
    package var attestations: [String: [Attestation]] = [:]

    package enum References: Sendable {
        /// Nothing was built, as in a client's probe.
        case none
        case single(BuildReference)
        /// Keyed by platform id, such as `linux/amd64`.
        case platforms([String: BuildReference])
    }

    /// Its references in a stable order, those of attestations last.
    package var allReferences: [BuildReference] {
        let trees: [BuildReference] =
            switch references {
            case .none: []
            case .single(let reference): [reference]
            case .platforms(let references): references.sorted { $0.key < $1.key }.map(\.value)
            }
        return trees + attestationReferences
    }

    /// Where its attestations are read.
    package var attestationReferences: [BuildReference] {
        attestations.sorted { $0.key < $1.key }.flatMap(\.value).compactMap {
            if case .tree(let reference) = $0.contents { reference } else { nil }
        }
    }

    /// Whether it has a tree for each platform, if only one.
    package var isMultiPlatform: Bool {
        if case .platforms = references { true } else { false }
    }

    package init(references: References, metadata: [String: [UInt8]] = [:]) {
        self.references = references
        self.metadata = metadata
    }
}

/// What is asked about a source that is not read yet.
package struct SourceQuery: Sendable {
    package var source: Pb_SourceOp
    /// Nil for the node's own.
    package var platform: Platform?
    /// `default`, `pull` or `local`; empty for the source's own.
    package var resolveMode = ""
    /// Whether an image's config is wanted beside its digest.
    package var needsConfig = true
    /// Which types of statements are wanted with an image's attestations; nil when those are not.
    package var attestedTypes: Set<String>?
    /// How the file of an HTTP source is to be hashed, for whoever checks a signature of it.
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
    /// Of an HTTP source: the name of its file.
    package var filename = ""
    /// When an HTTP source was changed, as its server says, or a commit was made; in seconds since 1970.
    package var modified: Int64?
    /// Of an HTTP source, if it was asked for.
    package var hash: SuffixedHash?
    /// Of a git source: what its ref means.
    package var commit: Commit?
    /// Of an image, if they were asked for.
    package var attestations: AttestationChain?
    /// Why the source may be another one by now; nil as a rule.
    package var warning: String?

    /// What a git ref means, by the names of its objects.
    package struct Commit: Sendable, Hashable {
        /// The whole name of the ref, such as `refs/tags/v1`.
        package var ref: String
        /// What it points at: a commit, or an annotated tag.
        package var object: String
        /// The commit of an annotated tag; nil for a commit.
        package var commit: String?
        /// The bytes of the commit and of the annotated tag, if they were asked for.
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

/// A node in BuildKit's words.
package struct WorkerDescription: Sendable {
    package var id: String
    package var labels: [String: String]
    /// The first one is what builds are made for unless they say otherwise.
    package var platforms: [Platform]
    package var version: String
    /// Of the built-in Dockerfile frontend; empty when there is none.
    package var dockerfileVersion = ""
    /// What steps may ask for by name.
    package var devices: [Device] = []
    /// What it removes by itself, in the order in which it does.
    package var gcPolicies: [GCPolicy] = []

    /// A device of the Container Device Interface.
    package struct Device: Sendable, Hashable {
        /// `VENDOR/CLASS=NAME`.
        package var name: String
        package var annotations: [String: String]
        /// Whether builds may use it without asking for that.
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

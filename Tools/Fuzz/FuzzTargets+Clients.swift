internal import Authorization
internal import CacheMap
internal import CacheMiss
internal import ClusterModel
internal import ContentStore
internal import Contexts
internal import DockerfileFrontend
internal import Execution
internal import FileSync
internal import Files
internal import Glibc
internal import ImageSource
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Provenance
internal import Registry
internal import RemoteCache
internal import Scheduler
internal import Snapshots
internal import Solver

/// The targets for what clients send to a node.
extension FuzzTargets {
    static let logger = Logger(label: "fuzz") { _ in SwiftLogNoOpLogHandler() }

    static func clients() -> [FuzzTarget] {
        [
            .text("client LLB", corpus: ClientCorpus.definitions, batch: 50) { try load(ClientInput($0).definition) },
            .text("client Dockerfile", corpus: ClientCorpus.dockerfiles, batch: 40) {
                try await DockerfileInput($0).convert()
            },
            .text("client HTTP/2", corpus: ClientCorpus.connections, batch: 80) { try await HTTP2Input($0).send() },
        ]
    }

    /// The targets that need root, and write below `directory`.
    static func clients(in directory: String) throws -> [FuzzTarget] {
        let snapshots = try SnapshotStore(root: directory + "/snapshots")
        let contexts = try LocalSources(root: directory + "/contexts", snapshots: snapshots)
        let loader = ImageLoader(
            content: try ContentStore(root: directory + "/blobs"), snapshots: snapshots,
            index: try LayerBlobIndex(directory: directory + "/index"))
        let registry = RegistryClient(configuration: RegistryConfiguration(), logger: logger)
        let directories = [ClientCorpus.directory, ClientCorpus.directory + "\ncontent a/*"]
        return [
            .text("client file sync", corpus: directories, batch: 40) {
                try await sync(ClientInput($0), to: contexts, and: directory + "/tree")
            },
            .text("client manifests", corpus: ClientCorpus.manifests, batch: 50) {
                try await pull(ClientInput($0), loader, registry)
            },
            .text("client requests", corpus: ClientCorpus.requests, batch: 10) {
                try await FuzzedNode.shared(in: directory + "/node").serve($0)
            },
        ]
    }

    /// Validates a definition, derives all that a coordinator derives from it, and solves it.
    private static func load(_ definition: Pb_Definition) throws {
        let graph = try DefinitionGraph(definition)
        _ = try (definition.setting(.recorded), graph.ancestorCountBound)
        for vertex in graph.vertices {
            _ = OptionCheck(vertex.operation).denial(in: .root, ScopeLimits())
            _ = (OptionCheck(vertex.metadata), BuildKitKey(of: vertex), graph.locations(of: vertex.digest))
            _ = try? PlacementConstraints(of: vertex.operation, granted: [], requiresOptionalDevices: true).summary
            _ = StepRecord(vertex, operation: vertex.digest, inputs: vertex.inputs.map { _ in .init(step: 0) }) { $0 }
        }
        try solve(graph)
        var capture = ProvenanceCapture()
        capture.add(graph, pins: graph.vertices.reduce(into: [:]) { $0[$1.digest] = .commit("a") })
        let run = BuildInvocation(id: "a", started: 1, finished: 2, platform: .host, dockerfileVersion: "1")
        _ = try ProvenancePredicate(capture, of: definition, in: run, as: ProvenanceOptions()).json(.v1)
    }

    /// Runs the solver with an empty cache; the build must end and leave no vertex behind.
    private static func solve(_ graph: DefinitionGraph) throws {
        guard let target = graph.target else { return }
        let build = BuildID("a")
        let node = PeerID(rawValue: 1)
        let chain = LayerChain([LayerDescriptor(id: target.vertex, bytes: 1)])
        let result = VertexResult(outputs: [chain, chain, nil], holders: [.node(node)])
        var solver = Solver()
        var events = [SolverEvent.requested(build: build, session: "a", graph: graph, edges: [target], isLazy: true)]
        var hasEnded = false
        while !events.isEmpty {
            for effect in solver.handle(events.removeFirst()) {
                switch effect {
                case .identifySource(let id): events.append(.sourceIdentified(id, CacheKey(id.digest), result: nil))
                case .lookUp(let id, let key):
                    solver.lookahead(after: id).follow(from: key) { $0 }
                    events.append(.lookedUp(id, key: key, record: nil))
                case .describe(let id, let key): events.append(.described(id, key: key, nil))
                case .digestContent(let id, let input, _, _):
                    events.append(.contentDigested(id, input: input, id.digest))
                case .run(let step):
                    events += [.placed(step.vertex, on: node), .finished(step.vertex, result, .executed(on: node))]
                case .fulfilled, .buildFailed: hasEnded = true
                default: break
                }
            }
        }
        _ = solver.handle(.released(build: build))
        guard hasEnded else { throw FuzzTarget.Violation("the build never ends") }
        guard solver.vertexCount == 0 else { throw FuzzTarget.Violation("vertices outlive their build") }
    }

    /// Receives a directory as files at `path`, as a client does, and as a layer, as a node does.
    private static func sync(_ input: ClientInput, to contexts: LocalSources, and path: String) async throws {
        mkdir(path, 0o700)
        try? await input.send(to: DirectoryReceiver(root: path))
        if let error = FileTree.remove(path) { throw FuzzTarget.Violation("\(error)") }
        var request = DirectoryRequest(name: "context")
        request.contentPatterns = input.calls.isEmpty ? nil : input.calls.map(\.text)
        _ = try await contexts.tree(request, hint: "", session: input, scope: .root) { _ in }
    }

    /// Reads the last blob as an image and as a remote cache.
    private static func pull(_ input: ClientInput, _ loader: ImageLoader, _ registry: RegistryClient) async throws {
        _ = try? await OCILayoutSource(loader: loader).fetch(
            input.root, platform: Platform(os: "linux", architecture: "amd64"), in: SessionBlobs(input, name: "a"))
        let option = CacheOption(type: "local", attributes: ["src": "a", "digest": "\(input.root)"])
        let backends = CacheBackends(registry: registry, session: input, scope: .root)
        for cache in try await backends.reader(of: CacheTarget(importing: option)).caches() {
            for record in cache.config.records.indices { _ = cache.results(ofRecord: record) }
            guard (try? CacheConfig(json: cache.config.json)) == cache.config else {
                throw FuzzTarget.Violation("encoded and decoded again it is another cache config")
            }
        }
    }
}

/// A line of options, a line with the config of every base image, and a Dockerfile.
private struct DockerfileInput: FrontendEnvironment {
    let sessionID = "session"
    let buildPlatforms = [Platform(os: "linux", architecture: "amd64")]
    private let parts: [[UInt8]]

    init(_ bytes: [UInt8]) throws {
        parts = bytes.split(separator: UInt8(ascii: "\n"), maxSplits: 2).map { Array($0) }
        guard parts.count == 3 else { throw FuzzTargets.Refused() }
    }

    func convert() async throws {
        var options: [String: String] = [:]
        for option in String(decoding: parts[0], as: UTF8.self).split(separator: " ") {
            let name = option.prefix { $0 != "=" }
            options[String(name)] = String(option.dropFirst(name.count + 1))
        }
        let output = try await ConversionBudget.$current.withValue(ConversionBudget()) {
            try await DockerfileBuild.run(attributes: options, environment: self, inputs: [:])
        }
        for result in output.results { _ = try DefinitionGraph(result.definition) }
    }

    func readFile(_ path: String, bytesMax: Int?, in definition: Pb_Definition) -> [UInt8]? {
        path.hasSuffix("ignore") ? Array("**/b\n!a/b".utf8) : parts[2]
    }

    func resolveImage(_ reference: Reference, platform: Platform, resolveMode: String, logName: String) -> BaseImage {
        BaseImage(reference, digest: Digest.of(parts[1]), config: parts[1])
    }

    func resolveOCILayout(
        store: String, digest: Digest, platform: Platform, logName: String
    ) -> (digest: Digest, config: [UInt8]) {
        (digest, parts[1])
    }

    func modificationTime(of source: Pb_SourceOp, logName: String) -> Int64? { nil }
    func newestFileTime(in definition: Pb_Definition) -> Int64? { .max }
    func allowsUnchanged(_ reference: Reference) -> Bool { true }
    func showFrontend(_ text: String) {}
}

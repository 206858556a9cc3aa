internal import Client
internal import Foundation
internal import GRPCCore
internal import Interfaces
internal import Protos
internal import Provenance
internal import RegistryFixtures
internal import Synchronization

/// A three-node cluster or a single buildkitd that runs histories, one at a time.
struct BuilderUnderTest: Sendable {
    private static let buildTimeout = Duration.seconds(120)
    /// The commands that steps use.
    ///
    /// Every export copies the base image, so it has no others.
    private static let applets = ["sh", "wget", "grep", "mkdir", "mv", "rm"]

    let workspace: Workspace
    private let registry: DockerRegistry
    private let base: BaseImage
    private let baseDigest: String
    private let daemons: Daemons

    private enum Daemons {
        case buildkitd(address: String)
        case cluster(TestCluster)
        case bucket(BucketClusters)
    }

    /// Empty if the builder is a buildkitd.
    private var nodes: [TestNode] {
        switch daemons {
        case .buildkitd: []
        case .cluster(let cluster): cluster.nodes
        case .bucket(let clusters): clusters.active.nodes
        }
    }

    /// By node; the same address for all if the builder is a buildkitd.
    private var addresses: [APIAddress] {
        get throws {
            guard case .buildkitd(let address) = daemons else { return try nodes.map { try APIAddress($0.address) } }
            return Array(repeating: try APIAddress(address), count: History.nodeCount)
        }
    }

    private var isCluster: Bool { !nodes.isEmpty }

    /// Starts a cluster, or the given buildkitd.
    ///
    /// Steps use the host's network to reach the `StepServer`.
    static func start(
        buildkitd: String?, bucket: TestBucket? = nil, in workspace: Workspace, registry: DockerRegistry
    ) async throws -> Self {
        let base = try await BaseImage.make(in: workspace, applets: applets)
        guard let buildkitd else {
            let sharing = "[scope.\"\(ReadHistory.team)\"]\nshare-saved-images = true\n"
            let config = ["--config", try workspace.write(sharing, to: "peerbuild.toml")]
            let flags = ["--network-mode", "host", "--http", "off"] + config
            if let bucket {
                return try await Self(workspace, registry, base, .bucket(BucketClusters(bucket, flags: flags)))
            }
            return try await Self(
                workspace, registry, base, .cluster(.start(History.nodeNames, in: workspace, more: flags)))
        }
        return try await Self(workspace, registry, base, .buildkitd(address: workspace.startBuildkitd(buildkitd)))
    }

    private init(
        _ workspace: Workspace, _ registry: DockerRegistry, _ base: BaseImage, _ daemons: Daemons
    ) throws {
        struct Index: Decodable {
            struct Manifest: Decodable { var digest: String }
            var manifests: [Manifest]
        }
        let index = try workspace.text(of: base.directory + "/index.json")
        baseDigest = try JSONDecoder().decode(Index.self, from: Data(index.utf8)).manifests[0].digest
        (self.workspace, self.registry, self.base, self.daemons) = (workspace, registry, base, daemons)
    }

    /// Runs a history under a new name, so that it shares only the base image with earlier ones.
    func run(_ history: History) async throws -> Trace {
        let name = "h" + ClientBuild.randomID().prefix(10)
        let server = try await StepServer(history, name: name)
        defer { try? FileManager.default.removeItem(atPath: workspace.path + server.directory) }
        var trace = Trace()
        do {
            for (index, round) in history.rounds.enumerated() {
                func runBuilds() async throws {
                    if let prune = round.prune { try await self.prune(prune) }
                    server.begin(round: index)
                    async let thawed: Void = freeze(round.freeze)
                    try await withThrowingTaskGroup(of: (Int, Trace.Outcome, [Int: Int]).self) { group in
                        for build in round.hostileBuilds + round.builds {
                            group.addTask { try await run(build, of: history, server) }
                        }
                        for try await (id, outcome, nodes) in group {
                            (trace.outcomes[id], trace.nodes[id]) = (outcome, nodes)
                        }
                    }
                    try await thawed
                }
                if case .bucket(let clusters) = daemons {
                    try await clusters.run(round.bucketEvent, runBuilds)
                } else {
                    try await runBuilds()
                }
            }
            if case .bucket(let clusters) = daemons { try await clusters.finish(history) }
        } catch {
            try await server.stop()
            throw error
        }
        try await server.stop()
        (trace.executions, trace.hostileExecutions) = (server.executions, server.hostileExecutions)
        return trace
    }

    private func freeze(_ freeze: History.Round.Freeze?) async throws {
        guard let freeze else { return }
        try await Task.sleep(for: freeze.delay)
        try await nodes[freeze.node].freeze(for: freeze.duration)
    }

    private func prune(_ prune: History.Round.Prune) async throws {
        var request = Moby_Buildkit_V1_PruneRequest()
        request.all = true
        let addresses = try addresses
        var targets = Set(addresses)
        if case .node(let node) = prune {
            targets = [addresses[node]]
            if !isCluster { request.filter = ["description~=/begin/"] }
        }
        try await withThrowingTaskGroup(of: Void.self) { [request] group in
            for address in targets {
                // BuildKit's call would prune all nodes of a cluster.
                let name: String = zip(addresses, nodes).first { $0.0 == address }?.1.name ?? ""
                group.addTask {
                    try await NodeConnection.with(anyOf: [address]) { connection in
                        var options = NodeConnection.options
                        options.timeout = Self.buildTimeout
                        guard name.isEmpty else {
                            var ofNode: Peerbuild_V1_ClusterPruneRequest = Peerbuild_V1_ClusterPruneRequest()
                            ofNode.nodes = [name]
                            ofNode.prune = request
                            return try await connection.cluster.prune(ofNode, options: options) { response in
                                for try await _ in response.messages {}
                            }
                        }
                        try await connection.control.prune(request, options: options) { response in
                            for try await _ in response.messages {}
                        }
                    }
                }
            }
            try await group.waitForAll()
        }
    }

    // MARK: Builds

    /// Returns the build's id, its outcome, and the node that its progress showed for each `RUN`.
    private func run(
        _ build: History.Build, of history: History, _ server: StepServer
    ) async throws -> (Int, Trace.Outcome, [Int: Int]) {
        let output = workspace.path + server.directory + "/output\(build.id)"
        let request = try request(for: build, of: history, server, output: output)
        let nodes = Mutex<[Int: Int]>([:])
        let failure = try await submit(request, at: build.node) { update in
            for name in update.vertexes.map(\.name) {
                guard let instruction = StepServer.instruction(in: name),
                    let suffix = name.range(of: " @n", options: .backwards)
                else { continue }
                nodes.withLock { $0[instruction] = Int(name[suffix.upperBound...]) }
            }
        }
        let outcome: Trace.Outcome =
            failure.map { .failed(StepServer.abbreviatingCommand(in: $0)) }
            ?? .succeeded(files(in: output + server.directory))
        return (build.id, outcome, nodes.withLock { $0 })
    }

    /// Runs a build, and returns its error if it fails.
    func submit(
        _ request: SolveOptions, at node: Int, progress: @escaping @Sendable (ProgressUpdate) -> Void
    ) async throws -> String? {
        try await withThrowingTaskGroup(of: String?.self) { group in
            group.addTask {
                do {
                    _ = try await NodeConnection.with(anyOf: [addresses[node]]) { connection in
                        try await ClientBuild(request, on: connection).run { progress($0) }
                    }
                    return nil
                } catch let failure as SolveError {
                    return failure.message
                }
            }
            group.addTask {
                try await Task.sleep(for: Self.buildTimeout)
                return "no answer within \(Self.buildTimeout)"
            }
            defer { group.cancelAll() }
            guard let first = try await group.next() else { throw CancellationError() }
            return first
        }
    }

    /// Returns a request for the Dockerfile in a directory, which can start from the image `base`.
    func baseRequest(context: String) -> SolveOptions {
        var request = SolveOptions()
        request.directories = ["context": context, "dockerfile": context]
        request.layouts = ["base": base.directory]
        request.attributes["context:base"] = "oci-layout://base:latest@" + baseDigest
        return request
    }

    private func files(in directory: String) -> Files {
        var files: Files = [:]
        for path in (try? FileManager.default.subpathsOfDirectory(atPath: directory)) ?? [] {
            files[path] = (try? workspace.text(of: directory + "/" + path))?.trimmingCharacters(in: .newlines)
        }
        return files
    }

    private func request(
        for build: History.Build, of history: History, _ server: StepServer, output: String
    ) throws -> SolveOptions {
        let context = server.directory + "/context\(build.id)"
        try workspace.write(server.dockerfile(of: build), to: context + "/Dockerfile")
        var places = StepAntiAffinity()
        for instruction in history.stages.flatMap(\.instructions) {
            if instruction.operation == .copyContext {
                try workspace.write("v\(build.revision(of: instruction))\n", to: context + "/" + instruction.path)
            }
            // The option of `peerbuild replay` that keeps a command off a node. A buildkitd ignores it.
            guard let chosen = build.placement[instruction.id] else { continue }
            for node in 0..<History.nodeCount where node != chosen {
                places.add(command: ["/bin/sh", "-c", server.command(instruction, of: build)], node: "n\(node)")
            }
        }
        var request = baseRequest(context: workspace.path + context)
        request.sharedKey = "client\(build.id % 2)"
        request.attributes.merge(places.options) { $1 }
        request.attributes["target"] = "s\(build.target)"
        if !build.scope.isEmpty { request.attributes["build-arg:PEERBUILD_SCOPE"] = build.scope }
        if build.id >= History.hostileIDMin {
            request.attributes["build-arg:" + StepServer.buildArgument] = "\(build.id)"
        }
        if !build.uncached.isEmpty {
            let names = build.uncached.sorted().map { "s\($0)" }
            request.attributes["no-cache"] = names.count == history.stages.count ? "" : names.joined(separator: ",")
        }
        request.exporters = [.init(type: "local", target: .directory(output))]
        addCaches(of: build, tag: String(server.directory.dropFirst()), to: &request)
        return request
    }

    private func addCaches(of build: History.Build, tag: String, to request: inout SolveOptions) {
        func reference(_ build: Int) -> String { "\(registry.host)/cache:\(tag)-\(build)" }
        if let source = build.cacheFrom {
            request.cacheImports = [.init(type: "registry", attributes: ["ref": reference(source)])]
            request.attributes["cache-imports"] = #"[{"Type":"registry","Attrs":{"ref":"\#(reference(source))"}}]"#
        }
        guard let export = build.cacheTo else { return }
        if export == .inline {
            request.cacheExports = [.init(type: "inline", attributes: [:])]
            request.exporters.append(.init(type: "image", attributes: ["name": reference(build.id), "push": "true"]))
        } else {
            let mode = export.hasAllStages ? "max" : "min"
            request.cacheExports = [.init(type: "registry", attributes: ["ref": reference(build.id), "mode": mode])]
        }
    }
}

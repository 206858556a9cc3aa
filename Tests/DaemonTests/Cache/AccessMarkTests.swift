import Authorization
import CacheMap
import CacheMounts
import Cluster
import ClusterModel
import ContentStore
import Foundation
import ImageCatalog
import ImageSource
import Interfaces
import LLB
import OCI
import RegistryFixtures
import RemoteCache
import SavedImages
import Sodium
import SwiftProtobuf
import Testing

@testable import Coordinator
@testable import Daemon
@testable import NodeFixtures

/// What a child scope gets of the things that its parent has fetched with credentials.
@Suite(.serialized, .timeLimit(.minutes(5))) struct AccessMarkTests {
    private typealias Kind = MarkedSources.Kind

    /// Prints the markers of the side input and the cache mount, and a text that differs in every run.
    private static let list = "busybox grep -rhs MARK /side /c > /o; cat /proc/sys/kernel/random/uuid >> /o"

    /// The clients of the scope `main`, which shares its saved images, and of its children.
    private struct Team {
        let cluster: TestCluster
        let sources: MarkedSources

        /// Runs a build at the node without slots, so that its steps run at the other one.
        ///
        /// All clients but those of `main/guest` have the credentials.
        @discardableResult
        func build(
            in scope: String, saving name: String? = nil, change: (inout BuildRequest) -> Void = { _ in },
            _ frontend: (any BuildHandle) async throws -> Pb_Definition
        ) async throws -> String {
            let isMember = !scope.hasPrefix("main/guest")
            let session = DirectorySession(
                id: UUID().uuidString, directory: cluster.context, secrets: isMember ? MarkedSources.secrets : [:],
                registryCredentials: isMember
                    ? .init(username: MarkedSources.user, secret: MarkedSources.password) : nil)
            var request = BuildRequest(reference: UUID().uuidString, session: session)
            request.identity.scope = try #require(CacheScope(scope))
            if let name {
                request.exporters = [
                    ExporterRequest(type: .image, attributes: ["save": "true", "name": name.lowercased()])
                ]
            }
            change(&request)
            let handle = try await cluster.nodes[1].builds.beginBuild(request)
            do {
                let result = try await handle.load(try await frontend(handle))
                let output = try await handle.readFile(result, path: "/o", range: nil)
                _ = try await handle.run(exporting: BuildResult(references: .single(result)))
                return String(decoding: output, as: UTF8.self)
            } catch {
                await handle.abandon(reason: "\(error)")
                throw error
            }
        }

        @discardableResult
        func build(
            _ definition: Pb_Definition, in scope: String, saving name: String? = nil,
            change: (inout BuildRequest) -> Void = { _ in }
        ) async throws -> String {
            try await build(in: scope, saving: name, change: change) { _ in definition }
        }

        func source(_ kind: Kind) -> Pb_SourceOp {
            let location = sources.location(of: kind, knowsPassword: true)
            return .with {
                $0.identifier = kind.isImage ? "docker-image://" + location : location
                guard kind.isGit else { return }
                $0.identifier = "git" + location.dropFirst("http".count)
                $0.attrs = ["git.fullurl": location, "git.authtokensecret": "GIT_AUTH_TOKEN"]
            }
        }

        func saved(_ name: String) -> Pb_SourceOp {
            .with { $0.identifier = "docker-image://peerbuild.internal/\(name.lowercased()):latest" }
        }

        /// Whether `/v2/` serves a saved image of `main` to a child.
        func serves(_ name: String) async throws -> Bool {
            let child = try #require(CacheScope("main/guest"))
            let index = cluster.nodes[0].savedImages
            return try await !index.images(in: name.lowercased(), for: child, within: .seconds(30)).isEmpty
        }
    }

    private static func withTeam(_ body: @Sendable (Team) async throws -> Void) async throws {
        let (key, main) = (try ClusterKey.generate(), try #require(ScopePattern("main")))
        let change = { (settings: inout NodeConfiguration) in
            settings.scopes.tables[main, default: ScopePolicy()].sharesSavedImages = true
            settings.mounts.sharesRootScope = true
            if settings.name == "n1" { settings.worker.slots = 0 }
        }
        let sources = try await MarkedSources()
        do {
            try await TestCluster.with(2, keys: { _ in ClusterKeyRing(primary: key) }, change: change) {
                try await body(Team(cluster: $0, sources: sources))
            }
        } catch { Issue.record(error) }
        try await sources.stop()
    }

    /// A step with a source at `/side` and a cache mount at `/c`.
    private static func step(
        _ script: String = list, reading source: Pb_SourceOp? = nil, mount: String? = nil
    ) throws -> Pb_Definition {
        var graph = TestGraph()
        let root = graph.directory()
        let side = source.map { source in graph.add(.with { $0.source = source }) }
        let step = graph.run(script + "; : \(mount ?? "")", on: root, reading: side) {
            if let mount { $0.exec.mounts.append(.cache(mount)) }
        }
        return try graph.definition(for: step)
    }

    private static func definition(of source: Pb_SourceOp) throws -> Pb_Definition {
        var graph = TestGraph()
        let input = graph.add(.with { $0.source = source })
        return try graph.definition(for: input)
    }

    @Test func `a private source marks saved images, cache mounts and their readers, and a public one nothing`()
        async throws
    {
        try await Self.withTeam { team in
            for kind in Kind.allCases {
                let (name, source) = ("\(kind)", team.source(kind))
                let writer = try Self.step(Self.list + "; cat /o > /c/f", reading: source, mount: name)
                let (reader, saved) = (try Self.step(mount: name), try Self.definition(of: team.saved(name)))
                try await team.build(try Self.step(reading: source), in: "main", saving: name)
                let written = try await team.build(writer, in: "main")
                let read = try await team.build(reader, in: "main")
                #expect(written.contains(kind.marker) && read.contains(kind.marker), "\(kind)")

                // The guest's step runs, and on an empty mount, unless it may have main's result.
                let stolen = try await team.build(reader, in: "main/guest")
                #expect(kind.isPublic ? stolen == read : !stolen.contains("MARK"), "\(kind)")
                let pulled = try? await team.build(saved, in: "main/guest")
                #expect((pulled != nil) == kind.isPublic, "\(kind)")
                #expect(try await team.serves(name) == kind.isPublic, "\(kind)")

                // A client with access of its own has main's result and main's mount.
                #expect(try await team.build(writer, in: "main/member") == written, "\(kind)")
                let inherited = try await team.build(
                    try Self.step("cat /c/f > /o", reading: source, mount: name), in: "main/member")
                #expect(inherited == written, "\(kind)")
                let based = try? await team.build(saved, in: "main/member")
                #expect((based != nil) == (kind.isPublic || kind.isImage), "\(kind)")
            }

            // A login page with status 200 proves no access to the download.
            let page = try await team.build(
                try Self.step(reading: team.source(.loginPage), mount: "loginPage"), in: "main/guest/other")
            #expect(!page.contains("MARK"))

            // The mark passes through a saved image.
            try await team.build(try Self.step(reading: team.saved("image")), in: "main", saving: "derived")
            #expect(try await !team.serves("derived"))
            try await team.build(try Self.definition(of: team.saved("derived")), in: "main/member")
            // And through a cache mount into the image of a build that has no private source.
            try await team.build(try Self.step(mount: "image"), in: "main", saving: "mounted")
            #expect(try await !team.serves("mounted"))
        }
    }

    @Test func `a copy that hits by content still passes its mark on to a cache mount`() async throws {
        try await Self.withTeam { team in
            /// Copies the file `/f` of a step to a snapshot, which a second step reads.
            func copying(
                _ script: String, reading source: Pb_SourceOp? = nil, from mount: String? = nil, to other: String
            ) throws -> Pb_Definition {
                var graph = TestGraph()
                let root = graph.directory()
                let side = source.map { source in graph.add(.with { $0.source = source }) }
                let first = graph.run(script, on: root, reading: side) {
                    if let mount { $0.exec.mounts.append(.cache(mount)) }
                }
                let copy = graph.add(ScopedRecordTests.copy("/f", of: first))
                let second = graph.run("cat /side/f > /c/f; echo \(other) > /o", on: root, reading: copy) {
                    $0.exec.mounts.append(.cache(other))
                }
                return try graph.definition(for: second)
            }
            try await team.build(
                try copying("cat /side/marker > /f", reading: team.source(.image), to: "a"), in: "main")
            try await team.build(try copying("cat /c/f > /f", from: "a", to: "b"), in: "main")
            #expect(try await team.build(try Self.step(mount: "b"), in: "main").contains("MARK"))
            #expect(try await !team.build(try Self.step(mount: "b"), in: "main/guest").contains("MARK"))
        }
    }

    @Test func `what a frontend reads marks the steps and the image that it defines`() async throws {
        try await Self.withTeam { team in
            try await team.build(try Self.step(), in: "main", saving: "plain")
            #expect(try await team.serves("plain"))
            // `cache revoke` selects images by their origins, which include those of a base image without layers.
            try await team.build(in: "main") { handle in
                let build = try #require(handle as? Build)
                #expect(await build.node.solver.runs(of: build.id).origins.isEmpty)
                _ = try await handle.resolveSource(SourceQuery(team.saved("plain")), policies: [])
                #expect(await !build.node.solver.runs(of: build.id).origins.isEmpty)
                #expect(await !build.node.solver.allAccess(of: build.id).origins.isEmpty)
                return try Self.step()
            }
            // Like the variables of a base image without layers, which is not in the graph.
            let configured = try Self.step("echo MARK > /c/f; " + Self.list, mount: "config")
            let frontend = { (build: any BuildHandle) in
                _ = try await build.resolveSource(SourceQuery(team.source(.image)), policies: [])
                return configured
            }
            let written = try await team.build(in: "main", frontend)
            #expect(try await team.build(in: "main/member", frontend) == written)
            #expect(try await !team.build(try Self.step(mount: "config"), in: "main/guest").contains("MARK"))
            try await team.build(in: "main", saving: "resolved") { build in
                _ = try await frontend(build)
                return try Self.step()
            }
            #expect(try await !team.serves("resolved"))
            for kind in [Kind.url, .publicURL] {
                try await team.build(in: "main", saving: "\(kind)") { build in
                    _ = try await build.resolveSource(SourceQuery(team.source(kind)), policies: [])
                    return try Self.step()
                }
                #expect(try await team.serves("\(kind)") == kind.isPublic, "\(kind)")
            }
            try await team.build(in: "main", saving: "container") { build in
                var mount = Pb_Mount()
                mount.dest = "/"
                let root = try await build.load(try Self.step())
                try await build.newContainer(ContainerRequest(mounts: [.init(mount, tree: .reference(root))])).release()
                return try Self.step()
            }
            #expect(try await !team.serves("container"))
            // Like a Dockerfile in a private Git context, which no step copies.
            try await team.build(in: "main", saving: "file") { build in
                let context = try await build.load(try Self.definition(of: team.source(.git)))
                let text = String(
                    decoding: try await build.readFile(context, path: "/marker", range: nil).dropLast(), as: UTF8.self)
                return try Self.step("echo \(text) > /c/f; echo > /o", mount: "m")
            }
            #expect(try await !team.serves("file"))
            #expect(try await team.build(try Self.step(mount: "m"), in: "main").contains("MARK"))
            #expect(try await !team.build(try Self.step(mount: "m"), in: "main/guest").contains("MARK"))
        }
    }

    @Test func `a result that a frontend has read keeps its mark when its holder is lost`() async throws {
        try await Self.withTeam { team in
            let writer = try Self.step("cat /side/marker > /c/f; echo > /o", reading: team.source(.image), mount: "a")
            try await team.build(writer, in: "main")
            try await team.build(in: "main", saving: "lost") { handle in
                let build = try #require(handle as? Build)
                let read = try await build.load(try Self.step("cat /c/f > /o", mount: "a"))
                let bytes = try await build.readFile(read, path: "/o", range: nil)
                let target = try #require(build.graph(of: read)?.target)
                await build.node.solver.resultLost(target, for: build.id)
                let text = String(decoding: bytes.dropLast(), as: UTF8.self)
                return try Self.step("echo \(text) > /c/f; echo > /o", mount: "b")
            }
            #expect(try await !team.serves("lost"))
            #expect(try await team.build(try Self.step(mount: "b"), in: "main").contains("MARK"))
            #expect(try await !team.build(try Self.step(mount: "b"), in: "main/guest").contains("MARK"))
        }
    }

    @Test func `the root scope passes on no layer or config that a public image only names`() async throws {
        try await Self.withTeam { team in
            /// Whether a guest reads the cache mount that a build of the root scope has written.
            func isInherited(
                _ mount: String, reading source: Pb_SourceOp? = nil, resolving resolved: Pb_SourceOp? = nil
            ) async throws -> Bool {
                try await team.build(in: "") { build in
                    if let resolved { _ = try await build.resolveSource(SourceQuery(resolved), policies: []) }
                    return try Self.step("echo MARK > /c/f; echo > /o", reading: source, mount: mount)
                }
                return try await team.build(try Self.step(mount: mount), in: "main/guest").contains("MARK")
            }
            let open = team.source(.publicImage)
            #expect(try await isInherited("open", reading: open, resolving: open))

            var found: ResolvedSource?
            try await team.build(in: "") { build in
                found = try await build.resolveSource(SourceQuery(team.source(.image)), policies: [])
                return try Self.step(reading: team.source(.image))
            }
            let original = try team.cluster.nodes[1].parts.blobs.read(try #require(found?.digest))
            let layers = try JSONDecoder().decode(ImageManifest.self, from: Data(original)).layers
            let config: [UInt8] = try #require(found?.config) + Array(" ".utf8)
            let own = Descriptor(mediaType: MediaType.ociConfig, digest: Digest.of(config), size: Int64(config.count))
            let forged = [UInt8](try JSONEncoder().encode(ImageManifest(config: own, layers: layers)))
            try await LoopbackHTTPServer.withHostileRegistry(manifest: forged, blobs: [config]) { name in
                let hostile = Pb_SourceOp.with { $0.identifier = "docker-image://" + name }
                let hasLayer = try await isInherited("layer", reading: hostile)
                #expect(!hasLayer)
            }
            try await LoopbackHTTPServer.withHostileRegistry(manifest: original, blobs: []) { name in
                let hostile = Pb_SourceOp.with { $0.identifier = "docker-image://" + name }
                let hasConfig = try await isInherited("config", resolving: hostile)
                #expect(!hasConfig)
            }
        }
    }

    @Test func `a proxy password, an entitlement or a device in a graph marks the whole build`() throws {
        let changes: [(inout Pb_Op) -> Void] = [
            { $0.exec.meta.proxyEnv.noProxy = "me:MARK@proxy.example" }, { $0.exec.network = .host },
            { $0.exec.security = .insecure }, { $0.exec.cdiDevices = [.with { $0.name = "vendor.example/a=b" }] },
            { $0.exec.meta.proxyEnv.httpProxy = "http://proxy.example" },
        ]
        for (index, change) in changes.enumerated() {
            var graph = TestGraph()
            let root = graph.directory()
            let step = graph.run("true", on: root, change: change)
            var access = SolverShell.SourceAccess()
            access.add(try DefinitionGraph(try graph.definition(for: step)), proofs: [])
            #expect(access.requests.mark.isReadable(withAccessTo: []) == (index == changes.count - 1), "\(index)")
            #expect(access.requests.mark.isReadable(withAccessTo: access.proofs), "\(index)")
        }
    }

    @Test(.enabled(if: DockerRegistry.canAuthenticate))
    func `a result of a private remote cache is only for the children that read that cache`() async throws {
        let registry = try await DockerRegistry.start(user: MarkedSources.user, password: MarkedSources.password)
        defer { registry.stop() }
        let cache = CacheOption(type: "registry", attributes: ["ref": registry.host + "/cache:1"])
        try await Self.withTeam { team in
            // Remote caches can match a copy of the client's directory, but not the directory itself.
            var graph = TestGraph()
            let directory = graph.directory()
            let root = graph.add(ScopedRecordTests.copy("/", of: directory))
            let first = graph.run(Self.list, on: root)
            let exported = try graph.definition(for: first)
            let second = graph.run("cat /proc/sys/kernel/random/uuid >> /o", on: first)
            let derived = try graph.definition(for: second)
            let foreign = try await team.build(exported, in: "blog") { $0.cacheExports = [cache] }
            let imported = try await team.build(derived, in: "main") { $0.cacheImports = [cache] }
            #expect(imported.hasPrefix(foreign))
            #expect(try await !team.build(derived, in: "main/guest").hasPrefix(foreign))
            let reused = try await team.build(derived, in: "main/member") { $0.cacheImports = [cache] }
            #expect(reused == imported)
        }
    }

    @Test func `a result that was made with a proxy's password is only for the children that know it`() async throws {
        try await Self.withTeam { team in
            func step(proxy: String) throws -> Pb_Definition {
                var graph = TestGraph()
                let root = graph.directory()
                let step = graph.run(Self.list + "; echo $HTTPS_PROXY >> /o", on: root) {
                    $0.exec.meta.proxyEnv.httpsProxy = proxy
                }
                return try graph.definition(for: step)
            }
            let main = try await team.build(try step(proxy: "http://me:MARK@proxy.example"), in: "main")
            #expect(main.contains("MARK"))
            #expect(try await team.build(try step(proxy: "http://me:MARK@proxy.example"), in: "main/member") == main)
            #expect(
                try await !team.build(try step(proxy: "http://me:x@proxy.example"), in: "main/guest").contains("MARK"))
        }
    }

    @Test func `an earlier resolution of an image proves no access to its repository`() async throws {
        try await Self.withTeam { team in
            let metadata = team.cluster.nodes[0].parts.metadata
            let image = try Reference(parsing: team.sources.location(of: .publicImage, knowsPassword: false))
            for (mode, proofs) in [(ImageResolveMode.standard, [SourceID.repository(image)]), (.local, [])] {
                let session = team.cluster.session(UUID().uuidString)
                _ = try await metadata.images.digest(
                    of: image, mode: mode, credentials: metadata.credentials(of: session))
                #expect(try await metadata.proofs(ofImage: image, session) == proofs)
            }
        }
    }

    @Test func `what is imported from a client's cache directory is secret`() async throws {
        try await TestCluster.with(1) { cluster in
            let option = CacheOption(type: "local", attributes: ["src": "cache", "digest": "\(Digest.of([1]))"])
            let backends = CacheBackends(registry: cluster.nodes[0].registry, session: nil, scope: .root)
            let source = RemoteSource(cache: try CacheTarget(importing: option), backends)
            #expect(await source.mark == .secret)
        }
    }

    @Test func `saved images and cache mount results of nodes that did not track private sources are secret`() throws {
        let root = Descriptor(mediaType: MediaType.ociManifest, digest: Digest.of([1]), size: 1)
        var image = SavedImage(
            scope: .root, repository: "app", tag: "1", root: root, blobs: [root], build: "b", isSecret: false,
            created: 0, expires: 1)
        image.privateImages = [try Reference(parsing: "registry.example/base@\(root.digest)")]
        var message = PeerMessage.savedImage(image)
        #expect(try PeerMessage.savedImageEntry(message).image == image)
        message.hasAccessMark_p = false
        #expect(try PeerMessage.savedImageEntry(message).image.isSecret)

        let former = Lineage.marker("cache mount").digest.bytes.prefix(8) + root.digest.bytes.dropFirst(8)
        let entry = Lineage.Run(
            key: CacheKey(try #require(Digest(bytes: Array(former)))), id: Lineage.Run.deterministic)
        #expect(try Lineage(decoding: Lineage([entry]).encoded).accessMark == .secret)
    }
}

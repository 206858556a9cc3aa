import Authorization
import CacheMap
import Cluster
import ClusterCache
import ClusterModel
import Contexts
import Files
import Foundation
import Interfaces
import LLB
import OCI
import Snapshots
import SwiftProtobuf
import Testing
import Worker

@testable import CacheMounts
@testable import Coordinator
@testable import Daemon
@testable import Execution
@testable import NodeFixtures

/// Cache mounts in cache scopes, between real nodes.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ScopedMountTests {
    private typealias Mounts = ClusterMountTests

    /// A build in one scope at one node.
    private struct Client {
        let cluster: TestCluster
        let node: Node
        var build = BuildIdentity(id: BuildID(UUID().uuidString))

        init(_ scope: String, at number: Int, _ cluster: TestCluster) throws {
            (self.cluster, node) = (cluster, cluster.nodes[number % cluster.nodes.count])
            build.scope = try #require(CacheScope(scope))
        }

        /// Runs a step with the mount `id` at `/c`, and `other` at `/tmp`; returns its standard output.
        @discardableResult
        func run(
            _ script: String, id: String = "/c", other: String? = nil, sharing: Pb_CacheSharingOpt = .shared,
            noCache: Bool = false, secretUse: SecretUse = SecretUse(), output: Mounts.Output = Mounts.Output()
        ) async throws -> String {
            var op = Mounts.step(script, id: id, sharing: sharing)
            op.mounts[0].output = -1
            if let other {
                op.mounts.append(op.mounts[1])
                (op.mounts[2].dest, op.mounts[2].cacheOpt.id) = ("/tmp", other)
            }
            var context = OperationContext(
                build: build, log: { if $0 == 1 { output.add(String(decoding: $1, as: UTF8.self)) } })
            (context.ignoresCache, context.secretUse) = (noCache, secretUse)
            _ = try await node.steps.execute(op, platform: nil, resources: nil, inputs: [try root], context: context)
            return output.text
        }

        var root: LayerChain {
            get throws { LayerChain([try node.stores.snapshots.importDirectory(cluster.context)]) }
        }

        /// Returns `NAME:CONTENT` for each file of a mount.
        func files(id: String = "/c", secretUse: SecretUse = SecretUse()) async throws -> [Substring] {
            try await run("busybox grep -H . * 2>/dev/null; true", id: id, secretUse: secretUse).split(separator: "\n")
        }
    }

    @Test(arguments: [1, 3])
    func `a scope inherits a mount from its ancestors and never writes back`(nodes: Int) async throws {
        try await Mounts.with(nodes, change: { $0.mounts.sharesRootScope = true }) { cluster in
            let (root, main) = (try Client("", at: 0, cluster), try Client("a", at: 0, cluster))
            let (pull, team) = (try Client("a/x/pr", at: 1, cluster), try Client("b", at: 2, cluster))
            try await root.run("echo root > r; echo root > t")
            try await main.run("echo main > m; echo main > t")
            #expect(try await pull.files() == ["m:main", "r:root", "t:main"])
            try await pull.run("echo pr > p; busybox rm r")
            #expect(try await main.files() == ["m:main", "r:root", "t:main"])
            #expect(try await team.files() == ["r:root", "t:root"])
            #expect(try await root.files() == ["r:root", "t:root"])
            // Nothing is merged into the child's branch.
            try await main.run("echo later > n; busybox rm t")
            #expect(try await Client("a/x/pr", at: 2, cluster).files() == ["m:main", "p:pr", "t:main"])
            #expect(try await Mounts.mounts(of: pull.node).contains { $0.scope == pull.build.scope })
        }
    }

    @Test func `by default a scope inherits from its base, and nothing from the root scope`() async throws {
        try await Mounts.with(2) { cluster in
            try await Client("", at: 0, cluster).run("echo root > r")
            #expect(try await Client("blog", at: 0, cluster).files().isEmpty)
            #expect(try await Client("blog/main/pr-7", at: 1, cluster).files().isEmpty)
            try await Client("shop/main", at: 0, cluster).run("echo main > m")
            #expect(try await Client("shop/main/pr-7", at: 1, cluster).files() == ["m:main"])
            #expect(try await Client("", at: 1, cluster).files() == ["r:root"])
        }
    }

    @Test(arguments: ["a", ""])
    func `a step gets the files of a cached step, whether its own scope or an ancestor has run that`(
        ancestor: String
    ) async throws {
        try await Mounts.with(1) { cluster in
            /// Adds a package to the mount's index, and then looks for it there.
            func build(_ package: String, edit: Int, in scope: String) async throws -> String {
                var graph = TestGraph()
                let mount = Mounts.step("").mounts[1]
                let fetch = graph.run("echo \(package) >> /c/index", on: graph.directory()) {
                    $0.exec.mounts.append(mount)
                }
                let use = graph.run("busybox grep -c \(package) /c/index > /o; : \(edit)", on: fetch) {
                    $0.exec.mounts.append(mount)
                    $0.exec.mounts[$0.exec.mounts.count - 1].readonly = true
                }
                let session = cluster.session(UUID().uuidString, sharedKey: "key")
                let identity = try Client(scope, at: 0, cluster).build
                let handle = try await cluster.nodes[0].builds.beginBuild(BuildRequest(identity, session: session))
                let result = try await handle.load(try graph.definition(for: use))
                let output = try await handle.readFile(result, path: "/o", range: nil)
                _ = try await handle.run(exporting: BuildResult(references: .single(result)))
                return String(decoding: output, as: UTF8.self)
            }
            let history = [
                ("one", ancestor), ("two", "a/pr"), ("three", ancestor), ("two", "a/pr"), ("three", "a/pr"),
                ("two", "a/pr"),
            ]
            for (edit, (package, scope)) in history.enumerated() {
                let found = try await build(package, edit: edit, in: scope)
                #expect(found == "1\n", "build \(edit)")
            }
        }
    }

    @Test func `a reset and a lock stay in their scope`() async throws {
        try await Mounts.with(2, change: { $0.mounts.sharesRootScope = true }) { cluster in
            let (main, pull) = (try Client("a", at: 0, cluster), try Client("a/pr", at: 1, cluster))
            try await main.run("echo main > m")
            let output = Mounts.Output()
            let script = "busybox ls; echo begun; sleep 100"
            let holder = Task { try await pull.run(script, sharing: .locked, noCache: true, output: output) }
            defer { holder.cancel() }
            try await TestCluster.wait("the step runs") { output.text.contains("begun") }
            #expect(output.text == "begun\n")
            #expect(try await main.run("cat m", sharing: .locked) == "main\n")
            #expect(pull.node.mounts.table.branches.contains { $0.hasWriters })
            holder.cancel()
            _ = await holder.result
            // What main has discarded does not come back from the root.
            try await Client("", at: 1, cluster).run("echo root > r")
            try await main.run("echo new > n", noCache: true)
            #expect(try await Client("a/other", at: 1, cluster).files() == ["n:new"])
        }
    }

    @Test func `a mount in --local-cache-mount belongs to one scope, and inherits nothing`() async throws {
        try await Mounts.with(1, change: { $0.mounts.local = ["own"] }) { cluster in
            let (main, pull) = (try Client("a", at: 0, cluster), try Client("a/pr", at: 0, cluster))
            try await main.run("echo main > t", id: "own")
            #expect(try await pull.files(id: "own").isEmpty)
            try await pull.run("echo pr > t", id: "own")
            #expect(try await main.files(id: "own") == ["t:main"])
        }
    }

    @Test func `no id names the mount of another scope`() async throws {
        try await Mounts.with(1) { cluster in
            try await Client("a", at: 0, cluster).run("echo a > t")
            let text = "scope a \(Digest.of("/c\0".utf8).hex)"
            let key = try #require(cluster.nodes[0].mounts.table.branches.first).id.key.hex
            #expect(Digest.of(text.utf8).hex == key)
            for scope in ["", "b"] {
                for id in [text, key, "a//c", "../a//c"] {
                    #expect(try await Client(scope, at: 0, cluster).files(id: id).isEmpty)
                }
            }
        }
    }

    @Test(arguments: [1, 3])
    func `a mount with secrets is not inherited, and marks its readers and their mounts`(nodes: Int) async throws {
        try await Mounts.with(nodes, change: { $0.mounts.sharesRootScope = true }) { cluster in
            let (main, pull) = (try Client("a", at: 0, cluster), try Client("a/pr", at: 2, cluster))
            let (elsewhere, reader, clean) = (try Client("a", at: 1, cluster), SecretUse(), SecretUse())
            try await Client("", at: 0, cluster).run("echo root > r")
            try await main.run("echo TOKEN > t", secretUse: SecretUse(inputs: .secret))
            try await elsewhere.run("cat t > /tmp/t", other: "copy", secretUse: reader)
            #expect(reader.received.isSecret)
            #expect(try await pull.files(secretUse: clean) == ["r:root"])
            #expect(try await pull.files(id: "copy", secretUse: clean).isEmpty)
            #expect(!clean.received.isSecret)
            // The executor's own tables must agree with the coordinator.
            var allowed = pull
            allowed.build.secretSharingScopes = [main.build.scope]
            #expect(try await allowed.files() == ["r:root"])
        }
    }

    @Test func `a secret that appears in a mount marks the steps that are running`() async throws {
        try await Mounts.with(1) { cluster in
            let (main, reader, output) = (try Client("a", at: 0, cluster), SecretUse(), Mounts.Output())
            let script = "echo begun; until [ -s t ]; do sleep 0.02; done; cat t > /tmp/t"
            async let copied = main.run(script, other: "copy", secretUse: reader, output: output)
            try await TestCluster.wait("the step runs") { output.text.contains("begun") }
            #expect(!reader.received.isSecret)
            try await main.run("echo TOKEN > t", secretUse: SecretUse(inputs: .secret))
            _ = try await copied
            #expect(reader.received.isSecret)
            #expect(try await Client("a/pr", at: 0, cluster).files(id: "copy").isEmpty)
        }
    }

    @Test func `share-secret-results lets children inherit a mount with secrets`() async throws {
        var policy = ScopePolicy()
        policy.sharesSecretResults = true
        let tables = [try #require(ScopePattern("a")): policy]
        try await Mounts.with(2, change: { $0.scopes.tables = tables }) { cluster in
            let main = try Client("a", at: 0, cluster)
            var pull = try Client("a/pr", at: 1, cluster)
            try await main.run("echo TOKEN > t", secretUse: SecretUse(inputs: .secret))
            #expect(try await Client("a/other", at: 1, cluster).files().isEmpty)
            pull.build.secretSharingScopes = [main.build.scope]
            let reader = SecretUse()
            #expect(try PeerMessage.identity(PeerMessage.identity(pull.build)) == pull.build)
            #expect(try await pull.files(secretUse: reader) == ["t:TOKEN"])
            #expect(reader.received.isSecret)
        }
    }

    @Test(arguments: [false, true])
    func `a build gets a secret of its parent through a mount only if that is shared`(isShared: Bool) async throws {
        var policy = ScopePolicy()
        policy.sharesSecretResults = isShared
        let tables = [try #require(ScopePattern("a")): policy]
        try await Mounts.with(1, change: { $0.scopes.tables = tables }) { cluster in
            func build(_ script: String, in scope: String, secret: String? = nil) async throws -> String {
                var graph = TestGraph()
                let root = graph.directory()
                let step = graph.run(script + "; cat /c/t > /o; true", on: root, secret: secret) {
                    $0.exec.mounts.append(Mounts.step("").mounts[1])
                }
                let session = cluster.session(UUID().uuidString, secrets: ["s": "TOKEN"], sharedKey: "key")
                let identity = try Client(scope, at: 0, cluster).build
                let handle = try await cluster.nodes[0].builds.beginBuild(BuildRequest(identity, session: session))
                let result = try await handle.load(try graph.definition(for: step))
                let output = try await handle.readFile(result, path: "/o", range: nil)
                _ = try await handle.run(exporting: BuildResult(references: .single(result)))
                return String(decoding: output, as: UTF8.self)
            }
            let written = try await build("cat /run/secrets/s > /c/t", in: "a", secret: "s")
            #expect(written == "TOKEN")
            #expect(try await build("true", in: "a") == "TOKEN")
            // The parent has a result of the first step, and none of the second.
            for script in ["true", "echo"] {
                #expect(try await build(script, in: "a/pr") == (isShared ? "TOKEN" : ""))
            }
            let contexts = await cluster.nodes[0].contexts.usage()
            #expect(contexts.map(\.directory.scopePath).sorted() == ["a", "a/pr"])
        }
    }

    @Test func `a gateway container uses the mount of its scope, which then counts as secret`() async throws {
        try await Mounts.with(1) { cluster in
            let main = try Client("a", at: 0, cluster)
            try await main.run("echo main > m")
            let container = try await main.node.steps.openContainer(
                ContainerRequest(mounts: Mounts.step("").mounts.map { .init($0, tree: .none) }),
                trees: [try main.root, nil], context: OperationContext(build: main.build))
            try await container.release()
            #expect(main.node.mounts.table.branches.map(\.mount.scope) == [main.build.scope])
            #expect(try await Client("a/pr", at: 0, cluster).files().isEmpty)
        }
    }

    @Test func `a warm replica belongs to the scope of its mount`() async throws {
        try await Mounts.with(2, change: { $0.mounts.replicaDelay = .zero }) { cluster in
            let main = try Client("a", at: 0, cluster)
            try await main.run("echo main > m")
            try await TestCluster.wait("the other node has a replica") {
                try await Mounts.mounts(of: cluster.nodes[1]).map(\.scope) == [main.build.scope]
            }
        }
    }
}

import CacheMap
import ClusterModel
import LLB
import OCI
import Solver
import Testing

/// The sharing of vertices between builds.
@Suite struct SharingTests {
    private static func sources(asked world: SolverHarness) -> [VertexID] {
        world.pending.compactMap { if case .identifySource(let id) = $0 { id } else { nil } }
    }

    @Test(arguments: ["local://context", "oci-layout://store/image@sha256:1"])
    func `a source that names its session is one vertex in every build that contains it`(identifier: String) throws {
        var world = SolverHarness(seed: 1)
        let attribute = identifier.hasPrefix("local") ? "local.session" : "oci.session"
        func graph(session: String) throws -> DefinitionGraph {
            var builder = GraphBuilder()
            let context = builder.source(identifier, [attribute: session])
            return try builder.graph(for: builder.run("use", on: context))
        }
        try world.request("web", try graph(session: "w"), session: "w")
        // The second build contains the first one's graph, and has a directory of the same name.
        try world.request("api", try graph(session: "w"), session: "a")
        #expect(Set(Self.sources(asked: world)).count == 1)
        try world.request("api", try graph(session: "a"), session: "a")
        #expect(Set(Self.sources(asked: world)).count == 2)
        world.settle()
        #expect(world.fulfilled["api"]?.count == 2)
    }

    @Test func `a vertex that reads two sessions' directories is distinct from one that reads only one`() throws {
        var world = SolverHarness(seed: 1)
        func graph() throws -> DefinitionGraph {
            var builder = GraphBuilder()
            let plain = builder.source("local://context")
            let uncached = builder.run("make", on: builder.source("docker-image://base:1"), ignoreCache: true)
            return try builder.graph(for: builder.copy("/f", from: plain, onto: uncached))
        }
        // The salts of both inputs count, whichever sorts first.
        for session in ["a", "z"] { try world.request(BuildID(session), try graph(), session: session) }
        world.settle()
        #expect(world.ran.filter { $0 == "make" }.count == 1)
        let copies = world.outcomes.keys.filter { world.command($0) == "copy /f /" }
        #expect(copies.count == 2)
    }

    @Test(arguments: 1...20 as ClosedRange<UInt64>, [false, true])
    func `a repair of a cache mount restarts no step of another build`(seed: UInt64, ignoring: Bool) throws {
        var world = SolverHarness(seed: seed)
        (world.tracksLineage, world.growsLayers, world.held) = (true, true, ["reader", "slow"])
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let first = builder.run("first", on: base, ignoreCache: ignoring, cacheMount: "m")
        let second = builder.run("second", on: first, ignoreCache: ignoring, cacheMount: "m")
        let reader = builder.run("reader", on: second, cacheMount: "m")
        let slow = builder.run("slow", on: second)
        try world.request("a", builder.graph(for: reader))
        try world.request("b", builder.graph(for: slow))
        world.settle()
        let step = try #require(world.holding.first { world.command($0.vertex) == "reader" }).vertex
        let missing = world.solver.mountWriters(of: step).required
        #expect(missing.count == 2)
        (world.records, world.ran) = (world.records.filter { key, _ in !missing.contains { $0.key == key } }, [])
        world.end(step, with: .mountWritesMissing(step, missing))
        #expect(world.ran == ["first", "second", "reader"])
        // A later request of the build continues on the new results.
        try world.request("a", builder.graph(for: builder.run("later", on: reader)))
        world.finish("reader")
        world.finish("slow")
        #expect(world.ran == ["first", "second", "reader", "later"])
        let repaired = try #require(world.fulfilled["a"]).sorted { $0.layers.count < $1.layers.count }
        let kept = try #require(world.fulfilled["b"]?.first)
        #expect(repaired.count == 2 && repaired[1].layers.starts(with: repaired[0].layers))
        #expect(repaired[0].layers[1] != kept.layers[1])
        for build in ["a", "b"] as [BuildID] { world.send(.released(build: build)) }
        #expect(world.solver.vertexCount == 0 && world.solver.segmentCountHeld == 0)
    }

    @Test(arguments: [false, true])
    func `builds of different scopes share no vertex and no run`(ignoring: Bool) throws {
        var world = SolverHarness(seed: 1)
        world.held = ["make id"]
        for (build, path) in ["", "main", "main", "main/pr"].enumerated() {
            let scope = try #require(CacheScope(path))
            try world.request("b\(build)", try Self.uncachedGraph(ignoring: ignoring), scope: scope)
        }
        world.settle()
        #expect(world.ran.count { $0 == "make id" } == 3)
        #expect(Set(world.joined.map(\.1)) == ["b2"])
    }

    private static func uncachedGraph(ignoring: Bool = true) throws -> DefinitionGraph {
        var builder = GraphBuilder()
        let id = builder.run("make id", on: builder.source("docker-image://base:1"), ignoreCache: ignoring)
        return try builder.graph(for: id)
    }

    @Test(arguments: UInt64(0)..<8)
    func `concurrent builds that ignore the cache share one run of a step, even if one joins late`(seed: UInt64) throws
    {
        var world = SolverHarness(seed: seed)
        // None of them uses an earlier record.
        try world.request("before", try Self.uncachedGraph(ignoring: false))
        world.settle()
        world.send(.released(build: "before"))
        world.held = ["make id"]
        for build: BuildID in ["web", "api"] {
            try world.request(build, try Self.uncachedGraph(), session: build.rawValue)
        }
        world.settle()
        world.finish("make id")
        try world.request("late", try Self.uncachedGraph(), session: "late")
        world.settle()
        #expect(world.ran.filter { $0 == "make id" }.count == 2)
        #expect(world.fulfilled["web"] == world.fulfilled["api"])
        #expect(world.fulfilled["web"] == world.fulfilled["late"])
        // A build that uses the cache does not wait for such a run.
        world.held = []
        try world.request("cached", try Self.uncachedGraph(ignoring: false))
        world.settle()
        #expect(world.ran.filter { $0 == "make id" }.count == 2)
        // After all of them have ended, the step runs again.
        for build: BuildID in ["web", "api", "late", "cached"] { world.send(.released(build: build)) }
        try world.request("next", try Self.uncachedGraph())
        world.settle()
        #expect(world.ran.filter { $0 == "make id" }.count == 3)
    }

    /// Returns a step that reads one file of a directory, of which each target also reads other files.
    private static func target(_ name: BuildID, step: String = "make id") throws -> DefinitionGraph {
        var builder = GraphBuilder()
        let context = builder.source("local://context", ["local.session": "s", "local.followpaths": name.rawValue])
        let base = builder.source("docker-image://base:1")
        let copied = builder.copy("/src", from: context, onto: base, ignoreCache: true)
        let made = builder.run(step, on: copied, ignoreCache: true)
        return try builder.graph(for: builder.copy("/\(name)", from: context, onto: made, ignoreCache: true))
    }

    @Test(arguments: UInt64(0)..<16, [false, true])
    func `a step that two uncached targets share runs once although their sources differ`(
        seed: UInt64, firstLeaves: Bool
    ) throws {
        var world = SolverHarness(seed: seed)
        world.contents["/src"] = "the same for both"
        world.held = ["make id"]
        for name: BuildID in ["web", "api"] { try world.request(name, try Self.target(name)) }
        world.settle()
        if firstLeaves {
            let running = try #require(world.holding.first?.vertex)
            // The build for which the step runs; the other one waits for it.
            let owner = world.solver.builds(of: running)[0]
            world.send(.released(build: owner))
            world.settle()
            #expect(world.cancelled.isEmpty)
        }
        world.finish("make id")
        #expect(world.ran.filter { $0 == "make id" }.count == 1)
        #expect(world.fulfilled.count == (firstLeaves ? 1 : 2))
        for name: BuildID in ["web", "api"] { world.send(.released(build: name)) }
        #expect(world.solver.vertexCount == 0)
    }

    @Test func `a build that joined a waiting duplicate runs it when the earlier builds have ended`() throws {
        var world = SolverHarness(seed: 1)
        world.contents["/src"] = "the same for both"
        world.held = ["make id"]
        for name: BuildID in ["web", "api"] { try world.request(name, try Self.target(name)) }
        world.settle()
        let running = try #require(world.holding.first?.vertex)
        let waiting = world.solver.builds(of: running)[0] == "web" ? "api" : "web"
        try world.request("late", try Self.target(BuildID(waiting)))
        world.settle()
        world.held = []
        for name: BuildID in ["web", "api"] { world.send(.released(build: name)) }
        world.settle()
        #expect(world.fulfilled["late"]?.count == 1)
    }

    @Test func `a shared uncached step that fails fails both targets, and can be retried`() throws {
        var world = SolverHarness(seed: 1)
        world.contents["/src"] = "the same for both"
        world.held = ["make id"]
        world.failing = ["make id"]
        for name: BuildID in ["web", "api"] { try world.request(name, try Self.target(name)) }
        world.settle()
        world.finish("make id")
        #expect(world.failed.mapValues(\.exitCode) == ["web": 3, "api": 3])
        world.failing = []
        world.held = []
        try world.request("again", try Self.target("api"))
        world.settle()
        #expect(world.fulfilled["again"]?.count == 1)
    }

    @Test func `branches run in parallel when the whole build ignores the cache`() throws {
        var world = SolverHarness(seed: 1)
        let branches = ["one", "two", "three", "four"]
        world.held = Set(branches)
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        var joined = builder.run("start", on: base, ignoreCache: true)
        for branch in branches {
            let made = builder.run(branch, on: base, ignoreCache: true)
            joined = builder.copy("/" + branch, from: made, onto: joined, ignoreCache: true)
        }
        try world.request("b", try builder.graph(for: builder.run("end", on: joined, ignoreCache: true)))
        world.settle()
        #expect(Set(world.holding.map { world.command($0.vertex) }) == Set(branches))
        for branch in branches { world.finish(branch) }
        #expect(world.fulfilled["b"]?.count == 1)
        #expect(world.ran.count == Set(world.ran).count)
    }

    @Test func `a build that joins another build's vertex is notified once`() throws {
        var world = SolverHarness(seed: 1)
        world.held = ["make id"]
        try world.request("first", try Self.uncachedGraph())
        world.settle()
        #expect(world.joined.isEmpty)
        for _ in 0..<2 { try world.request("second", try Self.uncachedGraph()) }
        world.settle()
        #expect(world.joined.map(\.1) == ["second", "second"])
        #expect(world.joined.contains { world.command($0.0) == "make id" })
    }
}

import CacheMap
import ClusterModel
import LLB
import OCI
import Solver
import SwiftProtobuf
import Testing

/// The solver's use of remote cache hits.
@Suite struct RemoteCacheHitTests {
    private static func result(_ name: String) -> VertexResult {
        SolverHarness.result(name, on: SolverHarness.coordinator)
    }

    /// base → a → b, and a copy of a file of b onto an empty base.
    private func graph() throws -> DefinitionGraph {
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let a = builder.run("a", on: base)
        let b = builder.run("b", on: a)
        let other = builder.source("docker-image://other:1")
        return try builder.graph(for: builder.copy("/out", from: b, onto: other))
    }

    @Test(arguments: UInt64(0)..<16)
    func `only the requested result is loaded from a remote cache`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.offered = ["a": Self.result("a"), "b": Self.result("b"), "copy /out /": Self.result("copy")]
        try world.request("b1", try graph())
        world.settle()
        #expect(world.ran == [])
        #expect(world.loaded == ["copy /out /"])
        #expect(world.fulfilled["b1"] == Self.result("copy").outputs.compactMap(\.self))
    }

    @Test(arguments: UInt64(0)..<16)
    func `steps after the last remote cache hit run on top of it`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.offered = ["a": Self.result("a")]
        try world.request("b1", try graph())
        world.settle()
        #expect(world.loaded == ["a"])
        #expect(Set(world.ran) == ["b", "docker-image://other:1", "copy /out /"])
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test(arguments: UInt64(0)..<16)
    func `a step runs when its remote cache hit cannot be loaded`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.offered = ["a": nil, "b": Self.result("b")]
        var builder = GraphBuilder()
        let a = builder.run("a", on: builder.source("docker-image://base:1"))
        try world.request("b1", try builder.graph(for: a))
        world.settle()
        #expect(world.loaded == ["a"])
        #expect(world.ran == ["docker-image://base:1", "a"])
        #expect(world.failed.isEmpty)
    }

    @Test func `a remote cache lookup visits only new steps, not all their ancestors`() throws {
        var world = SolverHarness(seed: 1)
        var builder = GraphBuilder()
        var last = builder.source("docker-image://base:1")
        for number in 0..<50 { last = builder.run("\(number)", on: last) }
        let graph = try builder.graph(for: last)
        try world.request("b1", graph)
        let ids = graph.vertices.map { VertexID(digest: $0.digest) }.filter { world.solver.vertex($0) != nil }
        let end = try #require(ids.first { world.command($0) == "49" })
        #expect(Solver.View.lineage(of: end, in: world.solver).count == 51)
        world.held = ["0"]
        world.settle()
        let views = Solver.View.lineage(of: end, in: world.solver).dropLast()
        let known = Dictionary(uniqueKeysWithValues: views.compactMap { view in view.key.map { (view.id, $0) } })
        #expect(
            Solver.View.lineage(of: end, in: world.solver, beyond: known).map(\.id).map(world.command) == ["48", "49"])
    }

    @Test(arguments: [true, false])
    func `a skipped step runs only if its result is needed after all`(isNextThere: Bool) throws {
        var world = SolverHarness(seed: 1)
        world.skipped = ["copy /out /"]
        if isNextThere { world.offered = ["c": Self.result("c")] }
        var builder = GraphBuilder()
        let b = builder.run("b", on: builder.source("docker-image://base:1"))
        let copy = builder.copy("/out", from: b, onto: builder.source("docker-image://other:1"))
        try world.request("b1", try builder.graph(for: builder.run("c", on: copy)))
        world.settle()
        #expect(world.loaded == (isNextThere ? ["c"] : []))
        #expect(Set(world.ran).isSuperset(of: ["b", "copy /out /", "c"]) == !isNextThere)
        #expect(world.ran.isEmpty == isNextThere)
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test(arguments: UInt64(0)..<16, [true, false])
    func `steps with key-only records start only if a later step misses`(seed: UInt64, isLastThere: Bool) throws {
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let copy = builder.copy("/src", from: builder.source("local://context"), onto: builder.run("a", on: base))
        let graph = try builder.graph(for: builder.run("b", on: copy))
        var first = SolverHarness(seed: seed)
        try first.request("b1", graph)
        first.settle()

        var world = SolverHarness(seed: seed)
        for (run, command) in zip(first.runs, first.ran) {
            let isComplete = command == "b" && isLastThere
            world.records[run.key] =
                isComplete ? first.records[run.key] : FoundRecord(keyOnly: run.key, lineage: Lineage())
        }
        try world.request("b2", graph)
        world.settle()
        #expect(world.ran.filter { ["a", "b"].contains($0) } == (isLastThere ? [] : ["a", "b"]))
        #expect(world.fulfilled["b2"]?.count == 1)
    }

    @Test func `a step runs for an output that its remote cache hit lacks`() throws {
        var world = SolverHarness(seed: 1)
        var whole = Self.result("two")
        whole.outputs = [nil, whole.outputs[0]]
        world.offered = ["two": whole]
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let two = builder.add(
            .with {
                $0.inputs = [.with { $0.digest = base.vertex.description }]
                $0.exec.meta.args = ["two"]
                $0.exec.mounts = [
                    .with { $0.dest = "/" },
                    .with {
                        $0.dest = "/out"
                        $0.input = -1
                        $0.output = 1
                    },
                ]
            })
        let second = try builder.graph(for: Edge(vertex: two.vertex, output: 1))
        try world.request("b1", second)
        world.settle()
        #expect(world.ran == [])
        #expect(world.fulfilled["b1"] == whole.outputs.compactMap(\.self))
        try world.request("b2", try builder.graph(for: two))
        world.settle()
        #expect(world.ran == ["docker-image://base:1", "two"])
        #expect(world.fulfilled["b2"]?.count == 1)
    }

    /// base → a → b, all of whose results are in the remote cache.
    private func offering(
        _ seconds: [String: Double], bytes: Int64, failing: Set<String> = []
    ) throws -> SolverHarness {
        var world = SolverHarness(seed: 1)
        world.failing = failing
        world.offered = ["a": Self.result("a"), "b": Self.result("b")]
        world.runSeconds = seconds
        world.offeredBytes = bytes
        var builder = GraphBuilder()
        let a = builder.run("a", on: builder.source("docker-image://base:1"))
        try world.request("b1", try builder.graph(for: builder.run("b", on: a)))
        world.settle()
        return world
    }

    @Test func `a step that is faster than its download runs on top of the cached input`() throws {
        let world = try offering(["b": 0.5], bytes: 20_000_000)
        #expect(world.ran == ["b"])
        #expect(world.loaded == ["a"])
        #expect(world.compared["b"]?.fetchSeconds == 20 && world.compared["b"]?.runSeconds == 0.5)
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test func `a step that replaced its download and fails falls back to the remote cache hit`() throws {
        let world = try offering(["b": 0.5], bytes: 20_000_000, failing: ["b"])
        #expect(world.ran == ["b"] && world.loaded == ["a", "b"])
        #expect(world.fellBack["b"]?.exitCode == 3)
        #expect(world.failed.isEmpty && world.fulfilled["b1"] == Self.result("b").outputs.compactMap(\.self))
    }

    @Test func `a step that fails and whose remote cache hit is gone fails the build with its own error`() throws {
        var world = try offering(["b": 0.5], bytes: 20_000_000)
        world.offered = ["a": Self.result("a"), "b": nil, "c": nil]
        world.runSeconds = ["c": 0.5]
        world.failing = ["c"]
        var builder = GraphBuilder()
        let c = try builder.graph(for: builder.run("c", on: builder.source("docker-image://base:2")))
        for build: BuildID in ["b2", "b3"] {
            try world.request(build, c)
            world.settle()
            #expect(world.failed[build]?.exitCode == 3)
            world.send(.released(build: build))
        }
        #expect(world.ran.filter { $0 == "c" }.count == 2 && world.loaded.filter { $0 == "c" }.count == 2)
    }

    @Test(
        arguments: [
            // The step is unknown; it is slower than the download; it would save less than a second.
            ([:], 1_000_000_000), (["b": 21], 20_000_000), (["b": 0.1], 1_000_000),
        ] as [([String: Double], Int64)])
    func `a remote cache hit is loaded unless running its step is known to be faster`(
        seconds: [String: Double], bytes: Int64
    ) throws {
        let world = try offering(seconds, bytes: bytes)
        #expect(world.ran == [] && world.loaded == ["b"])
    }

    @Test func `a fast step does not replace its download if its inputs would have to be built`() throws {
        var world = SolverHarness(seed: 1)
        world.offered = ["b": Self.result("b"), "copy /out /": Self.result("copy")]
        world.runSeconds = ["copy /out /": 0.01]
        world.offeredBytes = 1_000_000_000
        try world.request("b1", try graph())
        world.settle()
        #expect(world.ran == [] && world.loaded == ["copy /out /"])
    }
}

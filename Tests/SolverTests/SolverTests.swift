import ClusterModel
import LLB
import OCI
import Solver
import Testing

@Suite struct SolverTests {
    /// base → a → b → c.
    private func chain(ignoring: Bool = false) throws -> DefinitionGraph {
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let a = builder.run("a", on: base, ignoreCache: ignoring)
        let b = builder.run("b", on: a)
        return try builder.graph(for: builder.run("c", on: b))
    }

    /// base → left, base → right, left + copy of right.
    private func diamond() throws -> DefinitionGraph {
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let left = builder.run("left", on: base)
        let left2 = builder.run("left2", on: left)
        let right = builder.run("right", on: base)
        let right2 = builder.run("right2", on: right)
        return try builder.graph(for: builder.copy("/out", from: right2, onto: left2))
    }

    @Test(arguments: UInt64(0)..<32)
    func `a chain is one segment on one node`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        try world.request("b1", try chain())
        world.settle()
        #expect(world.ran == ["docker-image://base:1", "a", "b", "c"])
        #expect(Set(world.runs.dropFirst().map { world.node(of: $0) }).count == 1)
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test(arguments: UInt64(0)..<32)
    func `each branch is its own segment, and the join continues the segment of its base`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        try world.request("b1", try diamond())
        world.settle()
        var segments: [String: SegmentID] = [:]
        for run in world.runs { segments[world.command(run.vertex)] = run.segment }
        #expect(segments["left"] == segments["left2"])
        #expect(segments["right"] == segments["right2"])
        #expect(segments["left"] != segments["right"])
        #expect(segments["docker-image://base:1"] != segments["left"])
        #expect(segments.values.count == 6)
        let join = try #require(world.runs.last)
        #expect(join.segment == segments["left2"])
    }

    @Test(arguments: UInt64(0)..<16)
    func `repeating a build runs nothing`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        try world.request("b1", try diamond())
        world.settle()
        world.send(.released(build: "b1"))
        world.settle()
        #expect(world.solver.vertexCount == 0)
        let count = world.ran.count
        try world.request("b2", try diamond())
        world.settle()
        #expect(world.ran.count == count)
        #expect(world.fulfilled["b2"] == world.fulfilled["b1"])
    }

    @Test(arguments: UInt64(0)..<32)
    func `two concurrent builds run each vertex once`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        try world.request("b1", try diamond())
        try world.request("b2", try diamond(), session: "other")
        world.settle()
        #expect(world.ran.count == Set(world.ran).count)
        #expect(world.fulfilled["b1"] == world.fulfilled["b2"])
    }

    @Test func `a copy is a cache hit for equal content, regardless of what produced it`() throws {
        var world = SolverHarness(seed: 1)
        world.contents["/out"] = "same bytes"
        var first = GraphBuilder()
        let base = first.source("docker-image://base:1")
        let made = first.run("make v1", on: base)
        try world.request("b1", try first.graph(for: first.run("use", on: first.copy("/out", from: made, onto: base))))
        world.settle()
        world.send(.released(build: "b1"))

        var second = GraphBuilder()
        let base2 = second.source("docker-image://base:1")
        let made2 = second.run("make v2", on: base2)
        try world.request(
            "b2", try second.graph(for: second.run("use", on: second.copy("/out", from: made2, onto: base2))))
        world.settle()
        #expect(world.ran.filter { $0 == "make v2" }.count == 1)
        #expect(world.ran.filter { $0 == "use" }.count == 1)
        #expect(world.fulfilled["b2"] == world.fulfilled["b1"])
    }

    @Test func `changing a file that no step reads causes no cache miss`() throws {
        var world = SolverHarness(seed: 1)
        world.contents["/used"] = "u"
        let graph = {
            var builder = GraphBuilder()
            let base = builder.source("docker-image://base:1")
            let context = builder.source("local://context")
            return try builder.graph(for: builder.copy("/used", from: context, onto: base))
        }
        try world.request("b1", try graph())
        world.settle()
        world.send(.released(build: "b1"))
        let count = world.ran.count
        world.contents["local://context"] = "another file changed"
        try world.request("b2", try graph(), session: "later")
        world.settle()
        #expect(world.ran.count == count)
        world.send(.released(build: "b2"))
        world.contents["/used"] = "changed"
        world.contents["local://context"] = "and now the one that is read"
        try world.request("b3", try graph(), session: "latest")
        world.settle()
        #expect(world.ran.count == count + 1)
    }

    @Test func `local files of different sessions are different vertices`() throws {
        var world = SolverHarness(seed: 1)
        var builder = GraphBuilder()
        let context = builder.source("local://context")
        let graph = try builder.graph(
            for: builder.copy("/x", from: context, onto: builder.source("docker-image://base:1")))
        try world.request("b1", graph, session: "one")
        try world.request("b2", graph, session: "two")
        let sources = world.pending.compactMap { effect -> VertexID? in
            if case .identifySource(let id) = effect { id } else { nil }
        }
        #expect(Set(sources).count == 3)
        world.settle()
        #expect(world.failed.isEmpty)
    }

    @Test func `ignoring the cache reruns the vertex, as an input and as a target`() throws {
        var world = SolverHarness(seed: 1)
        try world.request("b1", try chain())
        world.settle()
        world.send(.released(build: "b1"))
        world.ran = []
        try world.request("b2", try chain(ignoring: true))
        world.settle()
        // The harness invalidates no records, so the steps after "a" are cache hits.
        #expect(world.ran == ["a"])
        world.send(.released(build: "b2"))
        world.ran = []
        var builder = GraphBuilder()
        let again = builder.run("a", on: builder.source("docker-image://base:1"), ignoreCache: true)
        try world.request("b3", try builder.graph(for: again))
        world.settle()
        #expect(world.ran == ["a"])
    }

    @Test(arguments: UInt64(0)..<16)
    func `a failing step fails its builds once and is not retried`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.failing = ["left"]
        try world.request("b1", try diamond())
        try world.request("b2", try diamond())
        world.settle()
        #expect(world.ran.filter { $0 == "left" }.count == 1)
        #expect(world.failed["b1"]?.exitCode == 3)
        #expect(world.failed["b2"]?.exitCode == 3)
        #expect(world.fulfilled.isEmpty)
    }

    @Test func `losing an executor reruns only the step that it was running`() throws {
        var world = SolverHarness(seed: 3)
        world.held = ["right2"]
        try world.request("b1", try diamond())
        world.settle()
        let held = try #require(world.holding.first)
        let node = world.node(of: held)
        let before = world.ran
        // The dead node's earlier results have other holders here, so only the running step is lost.
        let key = held.key
        world.send(.lost(held.vertex, on: node))
        world.held = []
        world.settle()
        #expect(world.ran.count == before.count + 2)
        #expect(world.ran.dropFirst(before.count).first == "right2")
        let retry = try #require(world.runs.last { $0.key == key })
        #expect(retry.excluded == [node])
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test(arguments: UInt64(0)..<16)
    func `unread inputs and a build's final result count as needed`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.held = ["right2"]
        try world.request("b1", try diamond())
        world.settle()
        func result(of command: String) throws -> VertexResult {
            let run = try #require(world.runs.last { world.command($0.vertex) == command })
            return SolverHarness.result("\(run.key)", on: world.node(of: run))
        }
        // The other branch waits for this one, whose input is being read.
        let waiting = try [result(of: "left2"), result(of: "right")]
        let awaited = world.solver.neededResults
        #expect(awaited.count == 2 && waiting.allSatisfy(awaited.contains), "\(awaited)")
        world.finish("right2")
        // No step reads them any more; the build's own result is being exported.
        let join = try #require(world.runs.last)
        #expect(world.solver.neededResults == [SolverHarness.result("\(join.key)", on: world.node(of: join))])
        world.send(.released(build: "b1"))
        #expect(world.solver.neededResults.isEmpty)
    }

    @Test(arguments: UInt64(0)..<16)
    func `a result delivered to a build stays needed until that build ends`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        var builder = GraphBuilder()
        let first = builder.run("first", on: builder.source("docker-image://base:1"))
        try world.request("b1", try builder.graph(for: first))
        world.settle()
        let given = world.solver.neededResults
        #expect(given.count == 1)
        try world.request("b2", try builder.graph(for: builder.run("second", on: first)))
        world.settle()
        #expect(world.solver.neededResults.count == 2 && given.allSatisfy(world.solver.neededResults.contains))
        world.send(.released(build: "b1"))
        #expect(world.solver.neededResults.count == 1 && !given.allSatisfy(world.solver.neededResults.contains))
    }

    @Test(arguments: UInt64(0)..<16)
    func `a new build retries a vertex that a failed build still holds`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.failing = ["a"]
        try world.request("b1", try chain())
        world.settle()
        #expect(world.failed["b1"]?.exitCode == 3)
        world.failing = []
        try world.request("b2", try chain(), session: "other")
        world.settle()
        #expect(world.fulfilled["b2"]?.count == 1)
        world.send(.released(build: "b1"))
        world.send(.released(build: "b2"))
        #expect(world.solver.vertexCount == 0)
        #expect(world.solver.segmentCountHeld == 0)
    }

    @Test func `a report of a lost input with an invalid index is ignored`() throws {
        var world = SolverHarness(seed: 1)
        world.held = ["c"]
        try world.request("b1", try chain())
        world.settle()
        let held = try #require(world.holding.first)
        world.send(.inputLost(held.vertex, input: 7))
        world.finish("c")
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test func `a vertex that loses too many executors fails its build`() throws {
        var world = SolverHarness(seed: 3)
        world.held = ["a"]
        try world.request("b1", try chain())
        world.settle()
        for _ in 0..<Solver.executorsLostMax {
            let held = try #require(world.holding.last)
            world.send(.lost(held.vertex, on: world.node(of: held)))
            world.settle()
        }
        #expect(world.failed["b1"]?.message.contains("lost \(Solver.executorsLostMax) executors") == true)
    }

    @Test(arguments: UInt64(0)..<64)
    func `a holder's death rebuilds only the results that are still needed`(seed: UInt64) throws {
        var world = SolverHarness(seed: seed)
        world.held = ["left2"]
        try world.request("b1", try diamond())
        world.settle()
        let right = try #require(world.runs.first { world.command($0.vertex) == "right2" })
        let node = world.node(of: right)
        let isLeftThere = world.runs.first { world.command($0.vertex) == "left2" }.map { world.node(of: $0) == node }
        world.kill(node)
        world.held = []
        world.settle()
        world.finish("left2")
        #expect(world.fulfilled["b1"]?.count == 1)
        #expect(world.ran.filter { $0 == "right2" }.count == 2)
        if isLeftThere == false { #expect(world.ran.filter { $0 == "left2" }.count == 1) }
    }

    @Test func `branches that are joined by consecutive copies run in parallel`() throws {
        var world = SolverHarness(seed: 1)
        world.held = ["left", "right", "slow base"]
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let left = builder.run("left", on: base)
        let right = builder.run("right", on: base)
        let slow = builder.run("slow base", on: base)
        let copied = builder.copy("/r", from: right, onto: builder.copy("/l", from: left, onto: slow))
        try world.request("b1", try builder.graph(for: builder.run("end", on: copied)))
        world.settle()
        #expect(Set(world.holding.map { world.command($0.vertex) }) == ["left", "right", "slow base"])
        for command in ["right", "left", "slow base"] { world.finish(command) }
        #expect(world.fulfilled["b1"]?.count == 1)
        #expect(world.ran.count == Set(world.ran).count)
    }

    @Test func `releasing the last build cancels its work`() throws {
        var world = SolverHarness(seed: 1)
        world.held = ["a"]
        try world.request("b1", try chain())
        try world.request("b2", try chain())
        world.settle()
        world.send(.released(build: "b1"))
        world.settle()
        #expect(world.cancelled.isEmpty)
        world.send(.released(build: "b2"))
        world.settle()
        #expect(world.cancelled.count == 1)
        #expect(world.solver.vertexCount == 0)
    }

    @Test func `an input that cannot be pulled is rebuilt`() throws {
        var world = SolverHarness(seed: 1)
        world.held = ["c"]
        try world.request("b1", try chain())
        world.settle()
        let held = try #require(world.holding.first)
        world.records = [:]
        world.send(.inputLost(held.vertex, input: 0))
        world.held = []
        world.settle()
        #expect(world.ran.filter { $0 == "b" }.count == 2)
        #expect(world.ran.filter { $0 == "a" }.count == 1)
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test func `a late report of a lost input keeps the result that was rebuilt since`() throws {
        var world = SolverHarness(seed: 1)
        world.held = ["left", "right"]
        var builder = GraphBuilder()
        let shared = builder.run("shared", on: builder.source("docker-image://base:1"))
        let (left, right) = (builder.run("left", on: shared), builder.run("right", on: shared))
        try world.request("b1", try builder.graph(for: builder.copy("/r", from: right, onto: left)))
        world.settle()
        let readers = world.holding.map(\.vertex)
        #expect(readers.count == 2)
        world.records = [:]
        world.held = []
        for reader in readers {
            world.send(.inputLost(reader, input: 0))
            world.settle()
        }
        #expect(world.ran.filter { $0 == "shared" }.count == 2)
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test func `a mount that is only read counts by content`() throws {
        var world = SolverHarness(seed: 1)
        world.contents["/"] = "equal trees"
        for (build, version) in [(BuildID("b1"), "gen 1"), (BuildID("b2"), "gen 2")] {
            var builder = GraphBuilder()
            let base = builder.source("docker-image://base:1")
            let tool = builder.run(version, on: base)
            try world.request(build, try builder.graph(for: builder.run("use", on: base, reading: [tool])))
            world.settle()
            world.send(.released(build: build))
        }
        #expect(world.ran.filter { $0 == "use" }.count == 1)
    }

    @Test func `a step that reads an output that its input lacks fails the build`() throws {
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let missing = Edge(vertex: builder.source("local://context").vertex, output: 4)
        for step in [builder.copy("/f", from: missing, onto: base), builder.run("a", on: base, reading: [missing])] {
            var world = SolverHarness(seed: 1)
            try world.request("b1", builder.graph(for: step))
            world.settle()
            let message = world.failed["b1"]?.message ?? "the build has not failed"
            #expect(message.contains("has no output 4"))
        }
    }
}

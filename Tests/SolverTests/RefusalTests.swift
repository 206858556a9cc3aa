import ClusterModel
import LLB
import OCI
import Solver
import Testing

/// The solver's handling of failures, by their cause.
@Suite struct RefusalTests {
    private func graph() throws -> DefinitionGraph {
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        return try builder.graph(for: builder.run("b", on: builder.run("a", on: base)))
    }

    private func world() throws -> SolverHarness {
        var world = SolverHarness(seed: 1)
        world.held = ["a"]
        try world.request("b1", try graph())
        world.settle()
        return world
    }

    /// Makes the node that has the held step refuse it.
    private func refuse(_ world: inout SolverHarness, _ cause: FailureCause, _ number: Int) throws {
        let held = try #require(world.holding.last)
        let node = PeerID(rawValue: UInt64(number))
        // Placement has chosen a node that is not excluded.
        world.send(.placed(held.vertex, on: node))
        let failure = VertexFailure("reason \(number)", cause: cause)
        world.send(.refused(held.vertex, Refusal(node: node, name: "n\(number)", failure: failure)))
        world.settle()
    }

    @Test func `a step that fails because of its node reruns elsewhere without failing the build`() throws {
        var world = try world()
        for number in 11..<14 { try refuse(&world, .node(.cgroups), number) }
        let last = try #require(world.runs.last)
        #expect(last.excluded == (11..<14).map { PeerID(rawValue: $0) })
        #expect(last.node == nil)
        world.finish("a")
        #expect(world.failed.isEmpty && world.fulfilled["b1"]?.count == 1)
    }

    @Test func `when no node can run a step, the build fails with each node's reason`() throws {
        var world = try world()
        try refuse(&world, .node(.cgroups), 11)
        try refuse(&world, .node(.disk), 12)
        try refuse(&world, .node(.cgroups), 13)
        world.send(.unplaceable(try #require(world.holding.last).vertex))
        world.settle()
        let message = try #require(world.failed["b1"]).message
        #expect(
            message.hasPrefix("reason 11; no node can run the step: n11, n13: cgroups cannot be created"), "\(message)")
        #expect(message.contains("n12: the disk"), "\(message)")
    }

    /// Returns a harness with a held step that has an optional device.
    private func deviceWorld() throws -> SolverHarness {
        var world = SolverHarness(seed: 1)
        world.held = ["a"]
        var builder = GraphBuilder()
        let base = builder.source("docker-image://base:1")
        let step = builder.run("a", on: base, mayHaveDevice: true)
        try world.request("b1", try builder.graph(for: step))
        world.settle()
        return world
    }

    @Test func `a step that needs a device is tried on more nodes than other steps are`() throws {
        var world = try world()
        for number in 11..<111 { try refuse(&world, .node(.device), number) }
        #expect(world.failed.isEmpty && world.runs.last?.excluded.count == 100)
        for number in 111..<119 { try refuse(&world, .node(.runtime), number) }
        #expect(world.failed["b1"] != nil)
    }

    @Test func `a step runs without an optional device only when no node has it`() throws {
        var world = try deviceWorld()
        try refuse(&world, .node(.runtime), 11)
        for number in 12..<15 { try refuse(&world, .node(.device), number) }
        #expect(!world.holding.map(\.requiresOptionalDevices).contains(false))
        world.send(.unplaceable(try #require(world.holding.last).vertex))
        world.settle()
        let last = try #require(world.runs.last)
        #expect(world.failed.isEmpty && !last.requiresOptionalDevices)
        #expect(last.excluded == [PeerID(rawValue: 11)])
        // The search for the device is not repeated.
        try refuse(&world, .node(.device), 12)
        world.send(.unplaceable(try #require(world.holding.last).vertex))
        world.settle()
        #expect(world.failed["b1"] != nil)
    }

    @Test func `a step runs without an optional device when no node has any device`() throws {
        var world = try deviceWorld()
        world.send(.unplaceable(try #require(world.holding.last).vertex, reason: "no devices"))
        world.settle()
        #expect(world.failed.isEmpty)
        #expect(world.runs.last?.requiresOptionalDevices == false)
    }

    @Test func `a step runs without an optional device after the maximum number of refusals`() throws {
        var world = try deviceWorld()
        for number in 0..<Solver.deviceRefusalsMax { try refuse(&world, .node(.device), 11 + number) }
        #expect(world.failed.isEmpty && world.runs.last?.requiresOptionalDevices == false)
        world.finish("a")
        #expect(world.fulfilled["b1"]?.count == 1)
    }

    @Test func `a failure with an unknown cause is retried on one more node`() throws {
        var world = try world()
        try refuse(&world, .unknown, 11)
        #expect(world.failed.isEmpty)
        try refuse(&world, .unknown, 12)
        #expect(world.failed["b1"]?.message == "reason 11 (the same step failed at n11 and n12)")
        #expect(world.ran.count { $0 == "a" } == 2)
    }

    @Test func `on a single node the build fails with just that node's error`() throws {
        var world = try world()
        try refuse(&world, .unknown, 11)
        world.send(.unplaceable(try #require(world.holding.last).vertex))
        world.settle()
        #expect(world.failed["b1"]?.message == "reason 11")
    }

    @Test func `refusals do not count as lost executors, nor lost executors as refusals`() throws {
        var world = try world()
        for number in 11..<14 { try refuse(&world, .node(.runtime), number) }
        for number in 14..<16 {
            let held = try #require(world.holding.last)
            world.send(.placed(held.vertex, on: PeerID(rawValue: UInt64(number))))
            world.send(.lost(held.vertex, on: PeerID(rawValue: UInt64(number))))
            world.settle()
        }
        #expect(world.failed.isEmpty)
        #expect(world.runs.last?.excluded.count == 5)
    }

    @Test func `a result that its holder fails to deliver is looked up elsewhere, then rebuilt`() throws {
        var world = SolverHarness(seed: 1)
        try world.request("b1", try graph())
        world.settle()
        let target = try #require(try graph().target)
        let count = { (world: SolverHarness) in world.ran.count { $0 == "b" } }
        // The record still names the holder that failed to deliver, which is ignored.
        for times in 2..<4 {
            world.send(.resultLost(build: "b1", target))
            try world.request("b1", try graph())
            world.settle()
            #expect(count(world) == times)
            #expect(world.fulfilled["b1"]?.count == times)
        }
        #expect(world.runs.last?.ignoresCache == true)
    }

    @Test func `a result that is lost repeatedly fails the build`() throws {
        var world = SolverHarness(seed: 1)
        try world.request("b1", try graph())
        world.settle()
        let target = try #require(try graph().target)
        for _ in 0..<Solver.resultsLostMax {
            world.send(.resultLost(build: "b1", target))
            try world.request("b1", try graph())
            world.settle()
        }
        #expect(world.failed.isEmpty)
        world.send(.resultLost(build: "b1", target))
        world.settle()
        #expect(world.failed["b1"]?.message.contains("lost it repeatedly") == true)
    }
}

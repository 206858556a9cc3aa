import ClusterModel
import LLB
import OCI
import Solver
import Testing

/// One build never mixes two results of one key.
@Suite struct LineageGraphTests {
    private var world = SolverHarness(seed: 1)
    private var builder = GraphBuilder()
    private let shared: Edge

    init() {
        world.growsLayers = true
        shared = builder.run("shared", on: builder.source("docker-image://base"))
    }

    private mutating func build(_ name: BuildID, _ target: Edge) throws {
        try world.request(name, builder.graph(for: target))
        world.settle()
    }

    /// Two stages on the shared step, and a step that reads both.
    private mutating func diamond() -> Edge {
        let stages = ["left", "right"].map { builder.run($0, on: shared) }
        return builder.run("last", on: builder.source("docker-image://other"), reading: stages)
    }

    private func runs(of command: String) -> [Assignment] {
        zip(world.ran, world.runs).filter { $0.0 == command }.map(\.1)
    }

    /// The results of the shared step that the last step has read.
    private var sharedResults: Set<Digest> {
        Set(runs(of: "last").last?.inputs.dropFirst().map { $0.chain.layers[1].id } ?? [])
    }

    private mutating func dropRecords(of command: String) {
        for run in runs(of: command) { world.records[run.key] = nil }
    }

    @Test mutating func `a result without a record is inferred from the layers of a result built on it`() throws {
        try build("first", builder.run("left", on: shared))
        world.send(.released(build: "first"))
        let left = try #require(world.records[runs(of: "left")[0].key])
        dropRecords(of: "shared")
        world.held = ["shared"]
        try build("second", diamond())
        world.finish("shared")
        #expect(sharedResults == [left.result.outputs[0]?.layers[1].id] && runs(of: "left").count == 1)
    }

    @Test mutating func `a stage is rebuilt together with its base when no holder delivers the base`() throws {
        world.held = ["right"]
        try build("b", diamond())
        dropRecords(of: "shared")
        let right = try #require(world.holding.first)
        world.held = []
        world.send(.inputLost(right.vertex, input: 0))
        world.settle()
        #expect(["shared", "left", "last"].map { runs(of: $0).count } == [2, 2, 1])
        #expect(sharedResults.count == 1 && world.fulfilled["b"]?.count == 1)
    }

    @Test mutating func `of two records built on different results of one key, one is used and the other step reruns`()
        throws
    {
        for stage: BuildID in ["left", "right"] {
            try build(stage, builder.run(stage.rawValue, on: shared))
            world.send(.released(build: stage))
            dropRecords(of: "shared")
        }
        try build("both", diamond())
        #expect(sharedResults.count == 1 && runs(of: "shared").count == 2)
        #expect(runs(of: "left").count + runs(of: "right").count == 3)
    }

    @Test mutating func `a step that reads a rebuilt result is keyed by the new content`() throws {
        world.held = ["last"]
        try build("b", builder.run("last", on: builder.source("docker-image://other"), reading: [shared]))
        dropRecords(of: "shared")
        world.held = []
        world.send(.inputLost(try #require(world.holding.first).vertex, input: 1))
        world.settle()
        #expect(Set(runs(of: "last").map(\.key)).count == 2 && world.fulfilled["b"]?.count == 1)
    }
}

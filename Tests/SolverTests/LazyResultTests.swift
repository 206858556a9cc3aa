import ClusterModel
import LLB
import OCI
import SeedFixtures
import Solver
import Testing

@Suite struct LazyResultTests {
    private static let base = "docker-image://base:1"
    private static let seeds = UInt64(0)..<32

    private static func world(_ seed: UInt64, offering names: [String]) -> SolverHarness {
        var world = SolverHarness(seed: seed)
        for name in names { world.offered[name] = SolverHarness.result(name, on: SolverHarness.coordinator) }
        return world
    }

    @Test(arguments: seeds) func `merges stack an image, a cache hit and a new result without loading`(
        seed: UInt64
    ) throws {
        var (world, builder) = (Self.world(seed, offering: ["cached"]), GraphBuilder())
        let (base, context) = (builder.source(Self.base), builder.source("local://context"))
        let lower = builder.merge(base, builder.run("cached", on: base))
        let graph = try builder.graph(for: builder.merge(lower, builder.copy("/f", from: context, onto: context)))
        try world.request("b1", graph, lazily: true)
        world.settle()
        #expect(world.loaded == [] && world.ran == ["copy /f /"])
        let layers = try #require(world.fulfilled["b1"]?.first?.layers)
        #expect(layers.map(\.isLazy) == [true, true, false])
        #expect(Array(layers.prefix(2)) == [Self.base, "cached"].map(SolverHarness.lazyLayer))
        #expect(world.solver.neededResults.flatMap(\.outputs.layers).contains(layers[2]))

        try world.request("b1", graph)
        world.settle()
        #expect(world.loaded == ["cached"] && world.ran.contains(Self.base))
        #expect(world.fulfilled["b1"]?.map(\.isLazy) == [true, false])
    }

    @Test(arguments: seeds) func `a merge drops its lazy result when an input turns out to be another run`(
        seed: UInt64
    ) throws {
        var (world, builder) = (Self.world(seed, offering: ["cached"]), GraphBuilder())
        world.tracksLineage = true
        let cached = builder.run("cached", on: builder.source(Self.base))
        let merged = try builder.graph(for: builder.merge(builder.source("docker-image://other:1"), cached))
        try world.request("b1", merged, lazily: true)
        world.settle()
        world.offered["cached"] = .some(nil)
        try world.request("b1", builder.graph(for: cached))
        world.settle()
        try world.request("b1", merged, lazily: true)
        world.settle()
        let tops = try #require(world.fulfilled["b1"]).map(\.layers.last)
        #expect(tops.count == 3 && tops[0] == SolverHarness.lazyLayer("cached") && tops[2] == tops[1])
    }

    @Test(arguments: withCommitSeeds(0..<500))
    func `every request is answered, and only lazy ones get lazy layers`(
        seed: UInt64
    ) throws {
        var (world, builder, random) = (
            Self.world(seed, offering: ["0", "3", "4", "7"]), GraphBuilder(), SplitMix64(seed: seed)
        )
        world.offered["5"] = .some(nil)
        var edges = [Self.base, "docker-image://other:1", "local://context"].map { builder.source($0) }
        for number in 0..<10 {
            let inputs = edges.shuffled(using: &random)
            switch random.next() % 5 {
            case 0, 1: edges.append(builder.merge(inputs[0], inputs[1]))
            case 2: edges.append(builder.copy("/\(number)", from: inputs[0], onto: inputs[1]))
            default: edges.append(builder.run("\(number)", on: inputs[0]))
            }
        }
        let requests = edges.shuffled(using: &random).prefix(5).enumerated().map {
            (build: BuildID("b\($0)"), edge: $1, isLazy: random.next() % 3 > 0)
        }
        for request in requests {
            try world.request(request.build, builder.graph(for: request.edge), lazily: request.isLazy)
            if random.next() % 2 == 0 { world.settle() }
        }
        world.settle()
        for request in requests {
            let chains = try #require(world.fulfilled[request.build])
            #expect(chains.count == 1 && (request.isLazy || !chains[0].isLazy))
        }
        #expect(world.runs.flatMap(\.inputs).allSatisfy { !$0.chain.isLazy })
    }

    @Test func `outputs that repeat an input share its layers`() throws {
        var builder = GraphBuilder()
        var input = Pb_Input()
        input.digest = builder.source(Self.base).vertex.description
        var operation = Pb_Op()
        operation.inputs = [input]
        operation.passthrough.id = "repeat"
        operation.passthrough.outputs = [0, 0, 0]
        let target = builder.add(operation)
        var world = SolverHarness(seed: 1)
        try world.request("b1", builder.graph(for: target), lazily: true)
        world.settle()
        let outputs = world.solver.lazyResult(of: VertexID(digest: target.vertex))?.outputs ?? []
        let addresses = outputs.map { $0?.layers.withUnsafeBytes { Int(bitPattern: $0.baseAddress) } }
        #expect(Set(addresses).count == 1)
    }
}

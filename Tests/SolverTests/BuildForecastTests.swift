import ClusterModel
import LLB
import OCI
import Solver
import Testing

@Suite struct BuildForecastTests {
    @Test func `a critical path runs from its step to the end of the build, and unknown steps count as long`() throws {
        var (builder, world) = (GraphBuilder(), SolverHarness(seed: 1))
        let first = builder.run("first", on: builder.source("docker-image://base"))
        let (known, new) = (builder.run("known", on: first), builder.run("new", on: first))
        world.held = ["first"]
        try world.request("b", builder.graph(for: builder.copy("/a", from: known, onto: new)))
        world.send(.expected(build: "b", [first.vertex: 1, known.vertex: 5]))
        let id = VertexID(digest: first.vertex)
        #expect(
            world.solver.estimate(of: id)
                == StepEstimate(seconds: 1, chainSeconds: 51, buildSeconds: 6, isSmall: true))
        // The estimate's owner replies.
        world.send(.expected(build: "b", [new.vertex: 8]))
        #expect(world.solver.estimate(of: id) == StepEstimate(seconds: 1, chainSeconds: 9, buildSeconds: 14))
    }
}

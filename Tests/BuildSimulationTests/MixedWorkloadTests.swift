import BuildSimulation
import Testing

struct MixedWorkloadTests {
    @Test func `placement by memory and CPU kills no known step, and beats slots only and one build per node`() throws {
        let (small, large) = (
            MixedWorkload.Size(cpus: 2, memoryMiB: 1_024), MixedWorkload.Size(cpus: 4, memoryMiB: 8_192)
        )
        let workload = MixedWorkload(steps: MixedWorkload.example, nodes: [small, small, large], builds: 18)
        let own = try workload.run(.resources, seed: 1)
        let (slots, separate) = (try workload.run(.slots, seed: 1), try workload.run(.oneBuildPerNode, seed: 1))
        #expect(own.violations == [] && own.oomKills == 0 && own.images == 21)
        #expect(separate.violations == [] && slots.oomKills > 0)
        #expect(own.throughput >= 1.5 * separate.throughput && own.throughput >= slots.throughput)
    }
}

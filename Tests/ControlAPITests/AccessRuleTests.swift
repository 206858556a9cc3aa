import Authorization
import ControlAPI
import GRPCCore
import Protos
import Telemetry
import Testing

@Suite(.timeLimit(.minutes(1)))
struct AccessRuleTests {
    @Test func `every registered method has an access rule`() async throws {
        try await Harness.run { harness in
            _ = try await harness.control.listWorkers(.init())
            // The trace service is registered only with a collector.
            let methods = harness.server.methods + [SpanQueue.grpcService + "/" + SpanQueue.grpcMethod]
            #expect(methods.contains("peerbuild.v1.Cluster/Keys"))
            #expect(methods.filter { AccessRules.role(forMethod: $0) == nil } == [])
        }
    }
}

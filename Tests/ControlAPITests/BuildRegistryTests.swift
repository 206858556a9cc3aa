internal import GRPCCore
internal import Testing

@testable import ControlAPI

@Suite struct BuildRegistryTests {
    @Test func `a call that names its session does not reach an earlier attempt with the same reference`() async throws
    {
        let registry = BuildRegistry()
        let first = ActiveBuild(reference: "b1", session: "first", inputs: [:], hasExporters: false)
        let second = ActiveBuild(reference: "b1", session: "second", inputs: [:], hasExporters: false)
        try registry.register(first)
        first.end(CancellationError())
        await #expect(throws: RPCError.self) { _ = try await registry.build("b1", session: "second", within: .zero) }
        try registry.register(second)
        #expect(try await registry.build("b1", session: "second", within: .zero) === second)
    }
}

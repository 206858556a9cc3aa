import Foundation
import GRPCCore
import Interfaces
import LLB
import OCI
import Protos
import SourcePolicies
import SwiftProtobuf
import Synchronization
import Testing

@testable import ControlAPI

@Suite(.timeLimit(.minutes(1)))
struct StatusTests {
    private static let vertex = Digest.of([1])

    private static func progress(started: Int64? = nil, completed: Int64? = nil) -> BuildEvent {
        var vertex = VertexProgress(digest: Self.vertex, inputs: [], name: "RUN x")
        vertex.started = started
        vertex.completed = completed
        return .vertex(vertex)
    }

    @Test func `Status streams or replays a failed build, and marks its unfinished steps as cancelled`() async throws {
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                build.emit(Self.progress())
                build.emit(Self.progress(started: 1_500_000_000))
                build.emit(.log(VertexLog(vertex: Self.vertex, timestamp: 2, stream: 1, bytes: Array("hi\n".utf8))))
                throw BuildError("stopped")
            }))
        try await Harness.run(backend) { harness in
            async let solved = harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.definition.def = [.init([1])]
                })
            async let live = Self.responses(harness, "b1")
            do {
                _ = try await solved
                Issue.record("the build should fail")
            } catch let error as RPCError {
                #expect(error.message == "stopped")
            }
            for responses in [try await live, try await Self.responses(harness, "b1")] {
                let vertexes = responses.flatMap(\.vertexes)
                #expect(vertexes.map(\.hasStarted) == [false, true, true])
                #expect(vertexes.map(\.hasCompleted) == [false, false, true])
                #expect(vertexes.last?.error == "context canceled")
                #expect(vertexes.last?.started.seconds == 1)
                #expect(vertexes.last?.started.nanos == 500_000_000)
                #expect(responses.flatMap(\.logs).map(\.msg) == [.init("hi\n".utf8)])
            }
        }
    }

    @Test func `Status sends its response headers before the build starts`() async throws {
        try await Harness.run { harness in
            try await harness.control.status(.with { $0.ref = "late" }) { response in
                // Solve has not been called yet; the headers carry the time.
                #expect(response.metadata[stringValues: "buildkit-current-timestamp"].contains { !$0.isEmpty })
                async let solved = harness.control.solve(
                    .with {
                        $0.ref = "late"
                        $0.definition.def = [.init([1])]
                    })
                for try await _ in response.messages {}
                _ = try await solved
            }
        }
    }

    @Test func `Status with a session follows that attempt, not an earlier one`() async throws {
        let attempts = Mutex<UInt8>(0)
        let backend = RecordingBackend(
            .init(finish: { build, _ in
                let attempt = attempts.withLock { count in
                    count += 1
                    return count
                }
                build.emit(.log(VertexLog(vertex: Self.vertex, timestamp: 1, stream: 1, bytes: [attempt])))
                throw BuildError("stopped")
            }))
        try await Harness.run(backend) { harness in
            @Sendable func solve(_ session: String) async {
                var request = Moby_Buildkit_V1_SolveRequest()
                (request.ref, request.session, request.definition.def) = ("b1", session, [.init([1])])
                _ = try? await harness.control.solve(request)
            }
            await solve("first")
            let logs = try await harness.control.status(
                .with { $0.ref = "b1" }, metadata: ["peerbuild-session": "second"]
            ) { response in
                await solve("second")
                var logs: [Data] = []
                for try await message in response.messages { logs += message.logs.map(\.msg) }
                return logs
            }
            #expect(logs == [Data([2])])
        }
    }

    @Test func `the status of a rejected build ends immediately`() async throws {
        try await Harness.run { harness in
            async let status = Self.responses(harness, "b1")
            let error = await #expect(throws: RPCError.self) {
                try await harness.control.solve(
                    .with {
                        $0.ref = "b1"
                        $0.definition.def = [.init([1])]
                        $0.frontendAttrs["peerbuild.priority"] = "urgent"
                    })
            }
            #expect(error?.message.contains("urgent") == true)
            let start = ContinuousClock.now
            _ = try await status
            #expect(ContinuousClock.now - start < BuildRegistry.statusTimeout / 2)
        }
    }

    @Test func `a request's policies reach the build, and a rule without a selector is rejected`() async throws {
        try await Harness.run { harness in
            let policy = SourcePolicy.with {
                $0.rules = [
                    .with {
                        $0.action = .convert
                        $0.selector.identifier = "docker-image://a:*"
                        $0.selector.constraints = [
                            .with {
                                $0.key = "k"
                                $0.value = "v"
                                $0.condition = .notequal
                            }
                        ]
                        $0.updates.identifier = "docker-image://b:$1"
                    }
                ]
            }
            _ = try await harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.definition.def = [.init([1])]
                    $0.sourcePolicy = policy
                    $0.sourcePolicySession = "judge"
                })
            let request = harness.backend.builds[0].request
            #expect(request.sourcePolicies == [policy])
            #expect(request.policySession == "judge")
            let error = await #expect(throws: RPCError.self) {
                try await harness.control.solve(
                    .with {
                        $0.ref = "b2"
                        $0.definition.def = [.init([1])]
                        $0.sourcePolicy.rules = [.with { $0.action = .deny }]
                    })
            }
            #expect(error?.message == "invalid nil selector in policy")
        }
    }

    @Test func `a definition without ops yields the empty file system without waiting for the client`() async throws {
        try await Harness.run { harness in
            _ = try await harness.control.solve(
                .with {
                    $0.ref = "b1"
                    $0.definition = Pb_Definition()
                    $0.exporterDeprecated = "local"
                })
            #expect(harness.backend.builds.first?.finished.count == 1)
        }
    }

    @Test func `status of a build that never starts is NotFound`() async throws {
        try await Harness.run { harness in
            let error = await #expect(throws: RPCError.self) { _ = try await Self.responses(harness, "nobody") }
            #expect(error?.code == .notFound)
        }
    }

    @Test func `status messages keep the latest progress and every vertex state, and split long logs`() {
        let bytes = [UInt8](repeating: 65, count: StatusBatch.logBytesMax + 10)
        let messages = StatusBatch.messages(of: [
            Self.progress(), Self.progress(started: 1), Self.progress(started: 1, completed: 2),
            .status(VertexStatus(id: "pull", vertex: Self.vertex, current: 1, total: 9, timestamp: 1)),
            .status(VertexStatus(id: "other", vertex: Self.vertex, timestamp: 1)),
            .status(VertexStatus(id: "pull", vertex: Self.vertex, current: 9, total: 9, timestamp: 2)),
            .log(VertexLog(vertex: Self.vertex, timestamp: 1, stream: 2, bytes: bytes)),
        ])
        #expect(messages.count == 2)
        #expect(messages[0].vertexes.count == 3)
        #expect(messages[0].statuses.map(\.id) == ["pull", "other"])
        #expect(messages[0].statuses.map(\.current) == [9, 0])
        #expect(messages.flatMap(\.logs).map(\.msg.count) == [StatusBatch.logBytesMax, 10])
    }

    static func responses(_ harness: Harness, _ reference: String) async throws -> [Moby_Buildkit_V1_StatusResponse] {
        try await harness.control.status(.with { $0.ref = reference }) { response in
            var all: [Moby_Buildkit_V1_StatusResponse] = []
            for try await message in response.messages { all.append(message) }
            return all
        }
    }
}

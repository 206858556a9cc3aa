import GRPCCore
import GarbageCollection
import GoFormats
import Interfaces
import Protos
import SwiftProtobuf
import Testing

@testable import ControlAPI

struct UsageTests {
    @Test func `a malformed filter is an invalid argument`() {
        let error = #expect(throws: RPCError.self) {
            try RPCError.validatingFilter { try UsageFilter(["type==regular,until==24h"]) }
        }
        #expect(error?.code == .invalidArgument && error?.message.contains("'until'") == true)
        #expect(throws: RPCError.self) { try RPCError.validatingFilter { try ContainerdFilter(["id=a"]) } }
    }

    @Test func `du and prune of BuildKit's API ask the cluster, and fail if a live node does`() async throws {
        try await Harness.run { harness in
            let used = try await harness.control.diskUsage(.with { $0.filter = [""] })
            #expect(used.record.map(\.size) == [10])
            func prune(_ filter: [String]) async throws -> [String] {
                let request: Moby_Buildkit_V1_PruneRequest = .with {
                    $0.filter = filter
                    $0.maxUsedSpace = 77
                }
                return try await harness.control.prune(request) { response in
                    try await response.messages.reduce(into: []) { $0.append($1.id) }
                }
            }
            #expect(try await prune([]).map { $0.contains("bytesMax: 77") } == [true])
            let error: RPCError? = await #expect(throws: RPCError.self) { try await prune(["type==regular"]) }
            #expect(try #require(error).message.contains("node n2: it said nothing"))
            await #expect(throws: RPCError.self) {
                try await harness.control.diskUsage(.with { $0.filter = ["type==regular"] })
            }
        }
    }

    @Test func `cluster du and prune report each node's response, or its absence`() async throws {
        try await Harness.run { harness in
            let cluster = Peerbuild_V1_Cluster.Client(wrapping: harness.client)
            let listed = try await cluster.diskUsage(.with { $0.filter = ["type==regular"] }) { response in
                try await response.messages.reduce(into: []) { $0.append($1) }
            }
            #expect(listed.map(\.node) == ["n1", "n1", "n2", "n3"])
            #expect(listed[0].record.size == 10 && listed[0].record.id.contains("type==regular"))
            #expect(listed[1].done.total == 2 && listed[2].error == "it said nothing" && !listed[3].absence.isEmpty)
            let pruned = try await cluster.prune(.with { $0.prune.maxUsedSpace = 77 }) { response in
                try await response.messages.reduce(into: []) { $0.append($1.record.id) }
            }
            #expect(pruned[0].contains("bytesMax: 77"))
        }
    }

    @Test func `a malformed filter or an unknown node fails the whole request`() async throws {
        try await Harness.run { harness in
            let cluster = Peerbuild_V1_Cluster.Client(wrapping: harness.client)
            func code(_ request: Peerbuild_V1_ClusterUsageRequest) async throws -> RPCError.Code? {
                do {
                    try await cluster.diskUsage(request) { for try await _ in $0.messages {} }
                    return nil
                } catch let error as RPCError { return error.code }
            }
            let codes = [
                try await code(.with { $0.filter = ["until==24h"] }), try await code(.with { $0.nodes = ["n9"] }),
            ]
            #expect(codes == [.invalidArgument, .notFound])
        }
    }
}

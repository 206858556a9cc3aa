import GRPCCore
import GarbageCollection
import GoFormats
import Interfaces
import Protos
import SwiftProtobuf
import Testing

@testable import ControlAPI

struct UsageTests {
    private static func usage(_ id: String, inUse: Bool = false) -> CacheUsage {
        var usage = CacheUsage(id: id, kind: "regular", size: 10, created: 0)
        usage.isInUse = inUse
        return usage
    }

    @Test func `a malformed filter is an invalid argument`() {
        let error = #expect(throws: RPCError.self) {
            try RPCError.validatingFilter { try UsageFilter(["type==regular,until==24h"]) }
        }
        #expect(error?.code == .invalidArgument && error?.message.contains("'until'") == true)
        #expect(throws: RPCError.self) { try RPCError.validatingFilter { try ContainerdFilter(["id=a"]) } }
    }

    @Test func `du and prune return the backend's records`() async throws {
        let backend = RecordingBackend(usage: [Self.usage("a"), Self.usage("b", inUse: true)])
        try await Harness.run(backend) { harness in
            let used = try await harness.control.diskUsage(.with { $0.filter = [""] })
            #expect(used.record.map(\.id) == ["a", "b"])
            #expect(used.record.map(\.hasCreatedAt) == [true, true])
            let pruned = try await harness.control.prune(.init()) { response in
                var ids: [String] = []
                for try await record in response.messages { ids.append(record.id) }
                return ids
            }
            #expect(pruned == ["a"])
            #expect(try await harness.control.diskUsage(.init()).record.map(\.id) == ["b"])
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

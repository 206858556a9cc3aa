internal import Client
internal import Interfaces
internal import Protos
internal import SwiftProtobuf
internal import Testing

@testable internal import PeerBuild

/// Tables with the longest names and addresses that nodes can have.
struct TableWidthTests {
    private static let node = String(repeating: "long-name-", count: 6) + "1234"
    private static let address = "[2001:db8:aaaa:bbbb:cccc:dddd:eeee:ffff]:65535"
    private static let step = "[linux/arm64 build 12/30] RUN " + String(repeating: "make 日本語\n", count: 60)
    private static let id = String(repeating: "0123456789abcdef", count: 4)

    private static func status(_ name: String, _ address: String, conditions: [String]) -> Peerbuild_V1_StatusResponse {
        var member = Peerbuild_V1_Member()
        (member.name, member.address, member.state) = (name, address, "alive")
        (member.slots, member.running, member.queued) = (128, 128, 4_096)
        (member.labels, member.platforms) = (conditions.isEmpty ? [:] : ["zone": id], ["linux/amd64", "linux/arm64"])
        (member.cacheKeys, member.cacheBytes) = (1_000_000, 999_000_000_000)
        (member.conditions, member.loadAgeSeconds, member.diskFree) = (conditions, 1, 999_000_000_000)
        return .with { $0.members = [member] }
    }

    private static func tables(columns: Int) -> [String] {
        var status = Self.status(node, address, conditions: ["udp-blocked", "unable", "no-control-groups"])
        var build = Peerbuild_V1_RunningBuild()
        (build.ref, build.coordinator, build.started) = (id, node, "2026-01-02T03:04:05Z")
        (build.vertices, build.completed, build.cached, build.running) = (999, 1, 1, 1)
        (build.scope, build.identity) = (node, id)
        status.builds = [build]
        (status.gossip.warnings, status.counters.layerBytesPulled) = ([step], 999_000_000)
        var (vertex, explained) = (Peerbuild_V1_VertexReport(), Peerbuild_V1_ExplainResponse())
        (vertex.node, vertex.name, vertex.outcome, vertex.attempts) = (node, step, "executed", 2)
        (vertex.cpuSeconds, vertex.peakMemoryBytes, vertex.shortOf) = (12_345, 999_000_000, ["cpu", "memory"])
        vertex.candidates = [.with { $0.node = node }, .with { $0.node = node }]
        (explained.ref, explained.coordinator, explained.vertices, explained.bytesServed) = (
            id, node, [vertex], [node: 1]
        )
        var (nodeUsage, usage) = (Peerbuild_V1_NodeUsage(), UsageReport())
        (nodeUsage.node, nodeUsage.record.id) = (node, id)
        nodeUsage.record.description_p = step
        nodeUsage.record.recordType = "source.git.checkout"
        _ = usage.apply(nodeUsage)
        var why = Peerbuild_V1_WhyResponse.Step()
        (why.name, why.node, why.against) = (step, node, id)
        why.reasons = [.with { ($0.text, $0.origin) = (id + id, step) }]
        return [
            status.table(columns: columns), ExplainCommand.table(explained, columns: columns),
            usage.recordTable(now: 0, columns: columns), usage.nodeTable(.kept, columns: columns),
            WhyCommand.text(.with { $0.steps = [why] }, columns: columns),
        ]
    }

    @Test(arguments: [40, 80, 120])
    func `no line is wider than the screen`(columns: Int) {
        for table in Self.tables(columns: columns) {
            let widest = table.split(separator: "\n").map { ScreenText.width(of: $0) }.max() ?? 0
            #expect(widest <= columns, "\(table)")
        }
    }

    @Test(arguments: [80, 200])
    func `the history shows who has started a build, if anyone is known`(columns: Int) {
        var record = HistoryCommand.Record()
        #expect(!HistoryCommand.List.table([record], now: 0, columns: columns).contains("SCOPE"))
        record.exporterResponse = ["peerbuild.scope": "shop/pr-7", "peerbuild.identity": Self.id]
        let table = HistoryCommand.List.table([record], now: 0, columns: columns)
        #expect(table.contains("shop/pr-7") && table.contains(Self.id), "\(table)")
    }

    @Test func `an address is never split, and a typical member fits on one line`() {
        let tables = Self.tables(columns: 80)
        #expect(tables[0].contains(Self.address), "\(tables[0])")
        let usual = Self.status("builder-1", "10.0.0.11:7946", conditions: []).table(columns: 80)
        #expect(usual.split(separator: "\n").count == 2, "\(usual)")
    }
}

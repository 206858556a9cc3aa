internal import Foundation
internal import Testing

/// The machine load that `status` reports for other nodes.
extension EndToEnd {
    @Suite struct Load {
        @Test func `status reports the other node's CPU, memory, disk and the age of these values`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a", "b"], in: workspace, more: ["--packet-limit", "512"])
                let memory = Int(ProcessInfo.processInfo.physicalMemory)
                for (name, other) in [("a", "b"), ("b", "a")] {
                    let node = try cluster[name]
                    try await eventually("a load of \(other) is known", state: { node.log }) {
                        guard let member = try await node.status().members.first(where: { $0.name == other }) else {
                            return false
                        }
                        return (0...1).contains(member.cpuBusy) && (1...memory).contains(member.memoryFree)
                            && member.diskFree > 0 && member.loadAgeSeconds >= 0
                    }
                    let table = try await node.command(["status"])
                    // The memory column does not fit in 80 columns.
                    #expect(table.output.contains("CPU") && table.output.contains("DISK FREE"))
                }
            }
        }
    }
}

internal import ArgumentParser
internal import Daemon
internal import Interfaces
internal import Protos
internal import Testing

@testable internal import PeerBuild

/// The sources of the packet limit, and the machine load in `status`.
struct NodeLimitsTests {
    @Test func `the packet limit comes from the flag, the environment, the file or the default`() throws {
        func limit(_ flags: [String], _ environment: [String: String]) throws -> Int {
            try LoadedConfiguration(flags: ["--name", "n"] + flags, environment: environment)
                .configuration.cluster.packetLimit
        }
        #expect(try limit(["--packet-limit", "512"], ["PEERBUILD_PACKET_LIMIT": "1400"]) == 512)
        #expect(try limit([], ["PEERBUILD_PACKET_LIMIT": "1400"]) == 1_400)
        #expect(try LoadedConfiguration(toml: "cluster.packet-limit = 8900").configuration.cluster.packetLimit == 8_900)
        #expect(try limit([], [:]) == 1_200)
    }

    @Test(arguments: ["511", "8901", "many", "-1"])
    func `the error for an invalid packet limit states the range`(text: String) throws {
        let command = try NodeCommand.parse(["--name", "n", "--packet-limit=\(text)"])
        let error = #expect(throws: ConfigurationError.self) { _ = try command.load(environment: [:]) }
        #expect(error?.problems == ["--packet-limit: \"\(text)\" must be a size from 512 to 8900 bytes"])
    }

    @Test func `the status table shows a member's machine load and its age`() {
        var member = Peerbuild_V1_Member()
        (member.slots, member.running, member.loadAgeSeconds) = (2, 1, -1)
        #expect(Array(member.cells[3...8]) == ["-", "1/2", "0", "-", "-", "-"])
        member.loadAgeSeconds = 1.25
        member.cpuBusy = 0.256
        member.memoryFree = 3_000_000_000
        member.diskFree = 70_000_000
        #expect(Array(member.cells[4...8]) == ["1/2", "0", "26%", "3.0GB", "70.0MB"])
        #expect(member.cells[3].hasSuffix("s"))
        #expect(Peerbuild_V1_Member.header.count == member.cells.count)
        var status = Peerbuild_V1_StatusResponse()
        status.members = [member]
        #expect(status.table(columns: 200).contains("MEMORY FREE"))
    }
}

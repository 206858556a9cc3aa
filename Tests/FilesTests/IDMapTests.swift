internal import Files
internal import Rootless
internal import Testing

@Suite struct IDMapTests {
    @Test func `subordinate ID ranges are mapped in file order, skipping invalid and overlapping lines`() {
        let ids = SubordinateIDs(
            "ann:300000:10\nbob:100000:65536\n1000:200000:5\nann:300005:10\nann:999:2\nann:x:1\nann:4294967290:9\nann:7:0"
        )
        let map = ids.map(own: 1000, names: ["ann", "1000"])
        #expect(map == IDMap("  0   1000  1\n  1 300000 10\n 11 200000  5\n"))
        #expect(map.count == 16 && IDMap("0 7 2\n3 9 5").count == 2 && ids.freeRange == "300015-365550")
    }

    @Test func `a user's socket is in the runtime directory, or else in the state directory`() {
        let environments = [
            ["HOME": "/h", "XDG_RUNTIME_DIR": "/r"], ["HOME": "/h", "XDG_DATA_HOME": "relative"], [:],
        ]
        let sockets = environments.map { UserDirectories(environment: $0)?.socket }
        #expect(sockets == ["/r/peerbuild/peerbuild.sock", "/h/.local/share/peerbuild/peerbuild.sock", nil])
    }
}

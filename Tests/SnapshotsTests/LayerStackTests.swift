internal import Testing
internal import Transfer

@testable internal import Snapshots

@Suite struct LayerStackTests {
    private static func directory(_ path: String, seconds: Int64 = 1, isOpaque: Bool = false) -> LayerEntry {
        LayerEntry(
            path: Array(path.utf8), mode: 0o755, modified: FileTime(seconds: seconds),
            kind: .directory(isOpaque: isOpaque))
    }

    private static func fifo(_ path: String) -> LayerEntry {
        LayerEntry(path: Array(path.utf8), mode: 0o644, kind: .fifo)
    }

    private let lower: LayerManifest
    private let upper: LayerManifest

    init() throws {
        lower = try LayerManifest(entries: [
            Self.directory("a"), Self.fifo("a/x"), Self.directory("b"), Self.fifo("b/x"), Self.fifo("c"),
        ])
        upper = try LayerManifest(entries: [Self.directory("b", isOpaque: true), .whiteout(Array("c".utf8))])
    }

    @Test func `a path resolves to the uppermost layer that has or hides it`() {
        let stack = LayerStack([lower, upper])
        #expect(stack.entry(at: Array("a/x".utf8)) == Self.fifo("a/x"))
        #expect(stack.entry(at: Array("b".utf8)) == Self.directory("b", isOpaque: true))
        for hidden in ["b/x", "c", "none"] { #expect(stack.entry(at: Array(hidden.utf8)) == nil, "\(hidden)") }
    }

    @Test func `directories that differ only in their time count as touched`() throws {
        let above = try LayerManifest(entries: [
            Self.directory("a", seconds: 2), Self.directory("b"), Self.directory("new", seconds: 2),
        ])
        #expect(LayerStack([lower]).touchedDirectories(of: above) == [0])
        #expect(LayerStack([]).touchedDirectories(of: above).isEmpty)
    }

    @Test func `a whiteout is stray if no lower layer has its directory`() throws {
        let above = try LayerManifest(entries: [
            Self.directory("a"), .whiteout(Array("a/x".utf8)), Self.directory("new"), .whiteout(Array("new/x".utf8)),
        ])
        #expect(LayerStack([lower, upper]).strayWhiteouts(of: above) == [3])
    }
}

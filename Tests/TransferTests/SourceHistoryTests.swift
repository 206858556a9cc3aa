import ClusterModel
import OCI
import Testing
import Transfer

@Suite struct SourceHistoryTests {
    /// The content of a file is a number, which is also its size.
    private static func tree(_ files: [String: String], modified: Int64 = 0) throws -> LayerManifest {
        var entries: Set = [LayerEntry(path: [], mode: 0o755, kind: .directory(isOpaque: false))]
        for (name, content) in files {
            var path = Array(name.utf8)
            let kind: LayerEntry.Kind =
                Int64(content).map { .file(size: $0, content: .init(whole: Digest.of(Array(content.utf8)))) }
                ?? .hardlink(target: Array(content.utf8.dropFirst()))
            entries.insert(LayerEntry(path: path, mode: 0o644, modified: FileTime(seconds: modified), kind: kind))
            while !path.isEmpty {
                path = LayerEntry.parent(of: path)
                entries.insert(LayerEntry(path: path, mode: 0o755, kind: .directory(isOpaque: false)))
            }
        }
        return try LayerManifest(entries: Array(entries))
    }

    @Test func `a changed source file is reported if its time is not after the command's last run`() throws {
        func sources(_ files: [String: String], modified: Int64, command: String = "make") throws -> StepSources {
            var sources = StepSources(command: [command])
            sources.add(try Self.tree(files, modified: modified), selector: ["app"], at: ["src"])
            return sources
        }
        var history = SourceHistory()
        let first = ["app/a": "1", "app/b": "1", "apple": "1"]
        history.record(try sources(first, modified: 5), unixNanoseconds: 10_000_000_000)
        let second = ["app/a": "1", "app/b": "2", "app/c": "2", "apple": "2"]
        #expect(history.backdatedChanges(in: try sources(second, modified: 6)) == ["/src/b"])
        #expect(history.backdatedChanges(in: try sources(second, modified: 11)) == [])
        #expect(history.backdatedChanges(in: try sources(second, modified: 6, command: "other")) == [])
    }
}

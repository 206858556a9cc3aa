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

    private static let write = MountWrite(mount: 1, writer: 2, number: 3)
    private static let second = ["app/a": "1", "app/b": "2", "app/c": "2", "apple": "2"]

    private static func step(
        _ files: [String: String] = second, modified: Int64 = 6, command: String = "make", build: UInt64 = 2,
        required: [MountWrite] = [], beside: Set<UInt64> = []
    ) throws -> SourceHistory.Entrant {
        var (sources, requirements) = (StepSources(command: [command]), MountRequirements())
        sources.add(try tree(files, modified: modified), selector: ["app"], at: ["src"])
        requirements.required = required
        return .init(sources: sources, build: build, requirements: requirements, activeBuilds: beside)
    }

    /// Build 1 has run `make` until second 10.
    private static func history() throws -> SourceHistory {
        let files = ["app/a": "1", "app/b": "1", "apple": "1"]
        var (history, sources) = (SourceHistory(), StepSources(command: ["make"]))
        sources.add(try tree(files), selector: ["app"], at: ["src"])
        history.admit(try step(files, build: 1), unixNanoseconds: 1)
        history.record(write, of: sources, unixNanoseconds: 10_000_000_000)
        return try SourceHistory(decoding: history.encoded)
    }

    @Test func `a changed source file conflicts if its time is not after the command's last run`() throws {
        let history = try Self.history()
        let conflict = try #require(history.conflict(with: try Self.step()))
        #expect(conflict.paths == ["/src/b"] && conflict.write == Self.write)
        #expect(history.conflict(with: try Self.step(modified: 11)) == nil)
        #expect(history.conflict(with: try Self.step(command: "other")) == nil)
    }

    @Test func `no time is late enough beside a run with other sources`() throws {
        var history = try Self.history()
        #expect(history.conflict(with: try Self.step(modified: 11, beside: [1])) != nil)
        #expect(history.conflict(with: try Self.step(modified: 11, beside: [7])) == nil)
        history.admit(try Self.step(["app/b": "1"], build: 3, beside: [1]), unixNanoseconds: 1)
        #expect(history.conflict(with: try Self.step(modified: 11, beside: [1])) != nil)
    }

    @Test func `a step accepts the runs that it cannot be separated from`() throws {
        let (history, other) = (try Self.history(), MountWrite(mount: 1, writer: 2, number: 1))
        #expect(history.conflict(with: try Self.step(required: [Self.write])) == nil)
        #expect(history.conflict(with: try Self.step(build: 1, required: [other])) == nil)
        #expect(history.conflict(with: try Self.step(build: 1)) != nil)
        #expect(history.conflict(with: try Self.step(required: [other])) != nil)
    }

    @Test func `a history of format 3 still has its sources`() throws {
        var bytes = try Self.history().encoded
        bytes[0] = 3
        // The build and the write follow the count, the command and the time.
        bytes.removeSubrange(18..<50)
        let conflict = try #require(try SourceHistory(decoding: bytes).conflict(with: try Self.step()))
        #expect(conflict.paths == ["/src/b"] && conflict.write == nil)
    }
}

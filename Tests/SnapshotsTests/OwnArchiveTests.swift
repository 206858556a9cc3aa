import Archive
import ArchiveFixtures
import OCI
import Snapshots
import Testing
import Transfer

@Suite struct OwnArchiveTests {
    @Test(arguments: [
        (["a/", "a/b", "c"], true), (["a/b"], false), (["c", "c"], false), (["c", "a/"], false), (["./c"], false),
        (["a/", "a/.wh..wh..opq"], false),
    ])
    func `a previous layer counts only in the form that an export writes`(names: [String], isOwn: Bool) async throws {
        let headers = names.flatMap { name in
            var entry = TarEntry(name: Array(name.utf8), kind: name.hasSuffix("/") ? .directory : .file)
            entry.mode = 0o755
            return TarWriter.header(entry)
        }
        func manifest(_ bytes: [UInt8], claiming claimed: [UInt8]) async throws -> LayerManifest? {
            try await LayerArchives.manifest(
                ofOwnArchive: ArchiveBytes(bytes), diffID: Digest.of(claimed), bytesMax: 1 << 20)
        }
        let (archive, longer) = (headers + TarWriter.endMark, headers + TarWriter.endMark + TarWriter.endMark)
        #expect(try await manifest(archive, claiming: archive)?.entries.count == (isOwn ? names.count : nil))
        for claimed in [archive, longer] { #expect(try await manifest(longer, claiming: claimed) == nil) }
    }
}

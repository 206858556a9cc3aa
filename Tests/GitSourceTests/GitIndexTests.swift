import Foundation
import GitSource
import Glibc
import Interfaces
import OCI
import RegistryFixtures
import Testing

@Suite struct GitIndexTests {
    /// Version 4 needs two bytes to drop a name of this length.
    private static let long = "dir/" + String(repeating: "n", count: 200)
    private static let modified: Int64 = 1_700_000_000_000_000_005

    @Test(arguments: ["2", "3", "4"])
    func `only a file that Git knows to be unchanged has a blob id`(version: String) async throws {
        let repository = try await ServedRepository.start()
        let clean = ["b", Self.long, "z/last"]
        for path in clean + ["assumed", "skipped", "whole"] {
            let url = URL(fileURLWithPath: repository.directory + "/" + path)
            try FileManager.default.createDirectory(
                at: url.deletingLastPathComponent(), withIntermediateDirectories: true)
            try Data(path.utf8).write(to: url)
            let time = timespec(tv_sec: 1_700_000_000, tv_nsec: path == "whole" ? 0 : 5)
            #expect(utimensat(AT_FDCWD, url.path, [time, time], 0) == 0)
        }
        try repository.git("add", "--all")
        try repository.git("update-index", "--assume-unchanged", "assumed")
        try repository.git("update-index", version == "2" ? "--assume-unchanged" : "--skip-worktree", "skipped")
        try repository.git("update-index", "--index-version", version)
        let ids = try clean.map { try repository.git("hash-object", $0) }
        let bytes = [UInt8](try Data(contentsOf: URL(fileURLWithPath: repository.directory + "/.git/index")))
        try await repository.stop()

        func id(_ path: String, extraBytes: Int = 0, modified: Int64 = Self.modified, written: Int64 = .max) -> String?
        {
            let file = ListedFile(path: path, size: Int64(path.utf8.count + extraBytes), modified: modified)
            return GitIndex(bytes, written: written)?.blob(of: file)?.map { String(format: "%02x", $0) }.joined()
        }
        #expect(clean.compactMap { id($0) } == ids)
        #expect(id("b", extraBytes: 1) == nil)
        #expect(id("b", modified: Self.modified + 1) == nil)
        #expect(id("b", written: Self.modified) == nil)
        #expect(id("whole", modified: Self.modified - 5) == nil)
        #expect(id("assumed") == nil && id("skipped") == nil && id("unknown") == nil)
        let hashes = (clean + ["assumed", "skipped", "whole"]).map { Digest.of(Array($0.utf8)) }
        #expect(GitIndex(bytes, written: 0)?.repository == hashes.min())
        // The entries are longer than this.
        for count in 0..<500 { #expect(GitIndex(Array(bytes.prefix(count)), written: .max) == nil) }
    }
}

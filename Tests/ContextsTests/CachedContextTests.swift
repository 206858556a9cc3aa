import Files
import Foundation
import Testing

@testable import Contexts

@Suite struct CachedContextTests {
    @Test func `the removal of a context's file follows no link`() throws {
        let (root, files) = (NSTemporaryDirectory() + "peerbuild-context-" + UUID().uuidString, FileManager.default)
        defer { FileTree.remove(root) }
        for name in ["context/own", "outside"] {
            try files.createDirectory(atPath: "\(root)/\(name)", withIntermediateDirectories: true)
            try Data().write(to: URL(filePath: "\(root)/\(name)/marker"))
        }
        try files.createSymbolicLink(atPath: root + "/context/link", withDestinationPath: "../outside")
        try CachedContext(path: root + "/context").remove(["link/marker", "own/marker"].map { Array($0.utf8) })
        #expect(files.fileExists(atPath: root + "/outside/marker"))
        #expect(!files.fileExists(atPath: root + "/context/own/marker"))
    }
}

internal import Glibc
internal import Testing

@testable internal import Snapshots

@Suite struct TreeStatusTests {
    @Test func `a status that reuses the names of old directories finds every change`() async throws {
        let store = try TestStore()
        let path = store.root + "/mount"
        shell("mkdir \(path); cd \(path); for d in added edited removed same one two; do mkdir $d; echo > $d/$d; done")
        // The names of a directory that has just changed are never reused.
        let settled = time(nil) + 3
        while time(nil) < settled { try await Task.sleep(for: .milliseconds(100)) }
        let old = try TreeStatus(of: path, after: nil, bytesMax: 100, entriesMax: 100) { false }
        shell("cd \(path); touch added/new; echo >> edited/edited; rm -r removed/removed one; mv two one")
        let new = try TreeStatus(of: path, after: old, bytesMax: 100, entriesMax: 100) { false }
        #expect(
            new.changes(since: old, pathsMax: 100)?.paths.map(display).sorted() == [
                "/", "/added", "/added/new", "/edited", "/edited/edited", "/one", "/one/one", "/one/two", "/removed",
                "/removed/removed", "/two", "/two/two",
            ])
    }
}

internal import Files
internal import Glibc
internal import OCI
internal import Tasks
internal import Testing

@testable internal import Snapshots

@Suite struct PartialPullsTests {
    private let layer = Digest.of([1])

    @Test func `a partial pull can be removed unless it is running`() async throws {
        let root = TestStore.freshDirectory()
        defer { FileTree.remove(root) }
        let pulls = PartialPulls(root: root)
        for path in ["/pulls", "/trash", "/pulls/\(layer.hex)", "/pulls/other"] { try makeDirectory(root + path) }
        let lock = pulls.locks.request(layer)
        #expect(!pulls.remove(layer) && access(pulls.path(of: layer), F_OK) == 0)
        #expect(try pulls.list().map(\.isInUse) == [true])
        lock.release()
        #expect(try pulls.list().map(\.isInUse) == [false])
        #expect(pulls.remove(layer) && access(pulls.path(of: layer), F_OK) != 0)
        #expect(pulls.remove(layer))
    }
}

internal import Files
internal import Glibc
internal import OCI
internal import Testing

@testable internal import Snapshots

@Suite struct PartialPullsTests {
    private let layer = Digest.of([1])

    @Test func `concurrent pulls of a layer wait for the first to end`() async {
        let pulls = PartialPulls(root: "/none")
        #expect(await !pulls.waitForRunningPull(layer))
        #expect(await !pulls.waitForRunningPull(Digest.of([2])))
        await withTaskGroup(of: Bool.self) { group in
            for _ in 0..<3 { group.addTask { await pulls.waitForRunningPull(layer) } }
            // A waiter that arrives after the end acquires the lock, and releases it for its own waiters.
            pulls.end(layer)
            for await hasWaited in group where !hasWaited { pulls.end(layer) }
        }
        #expect(await !pulls.waitForRunningPull(layer))
    }

    @Test func `a cancelled task does not wait for another pull`() async {
        let pulls = PartialPulls(root: "/none")
        #expect(await !pulls.waitForRunningPull(layer))
        await withTaskGroup(of: Bool.self) { group in
            group.addTask { await pulls.waitForRunningPull(layer) }
            group.cancelAll()
            #expect(await group.next() == true)
        }
    }

    @Test func `a partial pull can be removed unless it is running`() async throws {
        let root = TestStore.freshDirectory()
        defer { FileTree.remove(root) }
        let pulls = PartialPulls(root: root)
        for path in ["/pulls", "/trash", "/pulls/\(layer.hex)", "/pulls/other"] { try makeDirectory(root + path) }
        #expect(await !pulls.waitForRunningPull(layer))
        #expect(!pulls.remove(layer) && access(pulls.path(of: layer), F_OK) == 0)
        #expect(try pulls.list().map(\.isInUse) == [true])
        pulls.end(layer)
        #expect(try pulls.list().map(\.isInUse) == [false])
        #expect(pulls.remove(layer) && access(pulls.path(of: layer), F_OK) != 0)
        #expect(pulls.remove(layer))
    }
}

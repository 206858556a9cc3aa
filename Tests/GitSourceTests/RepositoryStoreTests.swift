import ClusterModel
import Foundation
import Interfaces
import Tasks
import Testing

@testable import GitSource

/// Concurrent builds that need the same repository.
@Suite(.timeLimit(.minutes(1))) struct RepositoryStoreTests {
    private static func with(
        timeout: Duration, _ body: (_ store: RepositoryStore, _ scratch: String) async throws -> Void
    ) async throws {
        let root = FileManager.default.temporaryDirectory.path + "/peerbuild-repositories-" + UUID().uuidString
        defer { try? FileManager.default.removeItem(atPath: root) }
        try await body(try RepositoryStore(root: root, timeout: timeout), root + "/scratch")
    }

    /// Returns a request whose fetch runs `work` and then only creates the directory.
    private static func need(
        showing progress: @escaping @Sendable (String) -> Void = { _ in },
        _ work: @escaping @Sendable () async throws -> Void
    ) throws -> RepositoryStore.FetchRequest {
        RepositoryStore.FetchRequest(
            remote: try GitRemote("https://h/r"), kind: "sha1", scope: .root,
            isPresent: { FileManager.default.fileExists(atPath: $0) },
            fetch: { path in
                try await work()
                try FileManager.default.createDirectory(atPath: path, withIntermediateDirectories: false)
            },
            progress: { progress($0.id) })
    }

    @Test func `a build reports its wait for another fetch, and cancelling it leaves that fetch running`()
        async throws
    {
        try await Self.with(timeout: .seconds(60)) { store, scratch in
            let (begun, mayEnd, shown) = (Promise<Void>(), Promise<Void>(), Promise<String>())
            let first = try Self.need {
                begun.fulfil(())
                try await mayEnd.value
            }
            async let path = store.withRepository(for: first, scratch: scratch) { $0 }
            try await begun.value
            let other = try Self.need(showing: { shown.fulfil($0) }) { Issue.record("it was fetched twice") }
            let cancelled = Task { try await store.withRepository(for: other, scratch: scratch) { $0 } }
            #expect(try await shown.value == "waiting for another build to fetch https://h/r")
            cancelled.cancel()
            await #expect(throws: CancellationError.self) { try await cancelled.value }
            async let later = store.withRepository(for: other, scratch: scratch) { $0 }
            mayEnd.fulfil(())
            let paths = try await [path, later]
            #expect(paths[0] == paths[1])
            let uses = await store.usage().map { $0.isInUse }
            #expect(uses == [false])
        }
    }

    @Test func `after the wait times out, a build fetches into its own repository`() async throws {
        try await Self.with(timeout: .milliseconds(1)) { store, scratch in
            let (begun, mayEnd) = (Promise<Void>(), Promise<Void>())
            let first = try Self.need {
                begun.fulfil(())
                try await mayEnd.value
            }
            async let path = store.withRepository(for: first, scratch: scratch) { $0 }
            try await begun.value
            let other = try Self.need {}
            let own = try await store.withRepository(for: other, scratch: scratch) { $0 }
            #expect(own.hasPrefix(scratch))
            mayEnd.fulfil(())
            let shared = try await path
            #expect(shared != own)
        }
    }
}

internal import ClusterModel
package import Files
internal import Foundation
internal import Interfaces
internal import OCI
internal import Tasks

/// The node's cache of bare repositories, one per remote and cache scope, so that fetches are incremental.
///
/// One build at a time fetches into a repository, while any number may read it. Losing a repository costs only a fetch.
package actor RepositoryStore {
    /// The prefix of repository names, which keeps their ids in `du` apart from others.
    static let namePrefix = "git-"
    /// The timeout for waiting on another build's fetch of the same remote; it equals git's idle timeout.
    ///
    /// After the timeout, the build fetches into a temporary repository.
    static let timeout = Duration.seconds(300)

    /// A required object of a remote, and the function that fetches it.
    struct FetchRequest: Sendable {
        var remote: GitRemote
        /// A key that separates repositories of the same remote.
        var kind: String
        var scope: CacheScope
        /// Whether a repository has the object.
        var isPresent: @Sendable (_ repository: String) -> Bool
        var fetch: @Sendable (_ repository: String) async throws -> Void
        var progress: OperationContext.Progress = { _ in }
    }

    private let root: String
    private let timeout: Duration
    /// The number of current users of each repository.
    private var uses: [String: Int] = [:]
    private let fetches = KeyedLock<String>()

    /// Opens the store and removes the scratch directories of an earlier process.
    init(root: String, timeout: Duration = timeout) throws {
        self.root = root
        self.timeout = timeout
        FileTree.remove(root + "/scratch")
        for name in ["scratch", "repositories"] {
            try FileManager.default.createDirectory(atPath: "\(root)/\(name)", withIntermediateDirectories: true)
        }
    }

    /// Runs `body` with a temporary directory.
    nonisolated func withScratch<Value: Sendable>(
        _ body: @Sendable (String) async throws -> Value
    ) async throws -> Value {
        let directory = root + "/scratch/" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: false)
        defer { FileTree.remove(directory) }
        return try await body(directory)
    }

    /// Runs `body` with a repository that has the object; `scratch` is the caller's temporary directory.
    func withRepository<Value: Sendable>(
        for need: FetchRequest, scratch: String, _ body: @Sendable (String) async throws -> Value
    ) async throws -> Value {
        let key = need.scope.storageKey(Digest.of((need.remote.shownURL + "\n" + need.kind).utf8))
        let name = Self.namePrefix + key.hex
        uses[name, default: 0] += 1
        defer {
            uses[name]? -= 1
            if uses[name] == 0 { uses[name] = nil }
        }
        let value = try await body(try await repository(name, for: need, scratch: scratch))
        directory(name).recordUse("shared git repo for \(need.remote.shownURL)", at: UnixTime.now() / 1_000_000_000)
        return value
    }

    private func directory(_ name: String) -> PersistentDirectory {
        PersistentDirectory(path: "\(root)/repositories/\(name)")
    }

    /// Returns the path of a repository that has the object, once this or another build has fetched it.
    private func repository(_ name: String, for need: FetchRequest, scratch: String) async throws -> String {
        let path = directory(name).path
        guard !need.isPresent(path) else { return path }
        let reason = "waiting for another build to fetch \(need.remote.shownURL)"
        let lock = fetches.request(name)
        defer { lock.release() }
        let isLocked = try await WaitNotice.during(reason, need.progress) { @Sendable [timeout] _ in
            try await lock.wait(timeout: timeout)
        }
        guard isLocked else {
            lock.release()
            let own = scratch + "/fetched"
            try await need.fetch(own)
            return own
        }
        defer { directory(name).setScope(path: need.scope.path) }
        try Task.checkCancellation()
        if !need.isPresent(path) { try await need.fetch(path) }
        return path
    }

    // MARK: Disk usage

    /// Lists the repositories and their directories for garbage collection.
    package func usage() -> [(name: String, directory: PersistentDirectory, isInUse: Bool)] {
        (DirectoryListing.names(root + "/repositories") ?? []).map { ($0, directory($0), uses[$0] != nil) }
    }

    /// Removes a repository unless it is in use; returns whether it was removed.
    package func remove(_ name: String) -> Bool {
        guard name.hasPrefix(Self.namePrefix), !name.contains("/"), uses[name] == nil else { return false }
        return FileTree.remove(directory(name).path) == nil
    }
}

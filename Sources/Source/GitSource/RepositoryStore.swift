package import Files
internal import Foundation
internal import Interfaces
internal import OCI

/// The node's cache of bare repositories, one per remote, so that fetches are incremental.
///
/// One build at a time fetches into a repository, while any number may read it. Losing a repository costs only a fetch.
package actor RepositoryStore {
    /// The prefix of repository names, by which `prune` recognises them.
    package static let namePrefix = "git-"
    /// The timeout for waiting on another build's fetch of the same remote; it equals git's idle timeout.
    ///
    /// After the timeout, the build fetches into a temporary repository.
    static let timeout = Duration.seconds(300)

    /// A required object of a remote, and the function that fetches it.
    struct FetchRequest: Sendable {
        var remote: GitRemote
        /// A key that separates repositories of the same remote.
        var kind: String
        /// Whether a repository has the object.
        var isPresent: @Sendable (_ repository: String) -> Bool
        var fetch: @Sendable (_ repository: String) async throws -> Void
        var progress: OperationContext.Progress = { _ in }
    }

    private enum LockResult: Sendable {
        case granted, cancelled, timedOut
    }

    private struct Waiter {
        var number: UInt64
        var answer: CheckedContinuation<LockResult, Never>
    }

    /// The current users of a repository.
    private struct Use {
        var count = 0
        var isFetching = false
        /// The builds that wait to fetch, in order.
        var waiters: [Waiter] = []
    }

    private let root: String
    private let timeout: Duration
    private var uses: [String: Use] = [:]
    private var lastNumber: UInt64 = 0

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
    nonisolated func withRepository<Value: Sendable>(
        for need: FetchRequest, scratch: String, _ body: @Sendable (String) async throws -> Value
    ) async throws -> Value {
        let name = Self.namePrefix + Digest.of((need.remote.shownURL + "\n" + need.kind).utf8).hex
        await begin(name)
        do {
            let value = try await body(try await repository(name, for: need, scratch: scratch))
            await end(name, text: "shared git repo for \(need.remote.shownURL)")
            return value
        } catch {
            await end(name, text: nil)
            throw error
        }
    }

    /// Returns the path of a repository that has the object, once this or another build has fetched it.
    private nonisolated func repository(_ name: String, for need: FetchRequest, scratch: String) async throws -> String
    {
        let path = "\(root)/repositories/\(name)"
        guard !need.isPresent(path) else { return path }
        let reason = "waiting for another build to fetch \(need.remote.shownURL)"
        switch try await WaitNotice.during(reason, need.progress, { _ in await lock(name) }) {
        case .cancelled: throw CancellationError()
        case .timedOut:
            let own = scratch + "/fetched"
            try await need.fetch(own)
            return own
        case .granted:
            do {
                try Task.checkCancellation()
                if !need.isPresent(path) { try await need.fetch(path) }
                await unlock(name)
                return path
            } catch {
                await unlock(name)
                throw error
            }
        }
    }

    private func begin(_ name: String) { uses[name, default: Use()].count += 1 }

    /// Ends a use; `text` describes the repository if the use succeeded.
    private func end(_ name: String, text: String?) {
        let directory = PersistentDirectory(path: "\(root)/repositories/\(name)")
        if let text { directory.recordUse(text, at: UnixTime.now() / 1_000_000_000) }
        uses[name]?.count -= 1
        if uses[name]?.count == 0 { uses[name] = nil }
    }

    // MARK: The fetch lock

    /// Waits until no other build is fetching.
    private func lock(_ name: String) async -> LockResult {
        guard uses[name]?.isFetching == true else {
            uses[name]?.isFetching = true
            return .granted
        }
        lastNumber += 1
        let number = lastNumber
        // The timer is cancelled at the end of this scope.
        async let _: Void = expire(number, name)
        return await withTaskCancellationHandler {
            await withCheckedContinuation { answer in
                guard !Task.isCancelled else { return answer.resume(returning: .cancelled) }
                uses[name]?.waiters.append(Waiter(number: number, answer: answer))
            }
        } onCancel: {
            Task { await self.removeWaiter(number, name, .cancelled) }
        }
    }

    private func expire(_ number: UInt64, _ name: String) async {
        guard (try? await Task.sleep(for: timeout)) != nil else { return }
        removeWaiter(number, name, .timedOut)
    }

    /// Removes a waiter, unless it has acquired the lock meanwhile.
    private func removeWaiter(_ number: UInt64, _ name: String, _ answer: LockResult) {
        guard let index = uses[name]?.waiters.firstIndex(where: { $0.number == number }) else { return }
        uses[name]?.waiters.remove(at: index).answer.resume(returning: answer)
    }

    /// Passes the lock to the next waiter.
    private func unlock(_ name: String) {
        guard uses[name]?.waiters.isEmpty == false else {
            uses[name]?.isFetching = false
            return
        }
        uses[name]?.waiters.removeFirst().answer.resume(returning: .granted)
    }

    // MARK: Disk usage

    /// Lists the repositories and their directories for garbage collection.
    package func usage() -> [(name: String, directory: PersistentDirectory, isInUse: Bool)] {
        (DirectoryListing.names(root + "/repositories") ?? []).map { name in
            (name, PersistentDirectory(path: "\(root)/repositories/\(name)"), uses[name] != nil)
        }
    }

    /// Removes a repository unless it is in use; returns whether it was removed.
    package func remove(_ name: String) -> Bool {
        guard name.hasPrefix(Self.namePrefix), !name.contains("/"), uses[name] == nil else { return false }
        return FileTree.remove("\(root)/repositories/\(name)") == nil
    }
}

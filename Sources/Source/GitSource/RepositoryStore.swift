package import Files
internal import Foundation
internal import OCI
internal import Interfaces

/// Bare repositories of this node, one a remote, so that only what is new is fetched.
///
/// One build at a time fetches into a repository; any number reads meanwhile. Losing any costs only a fetch.
package actor RepositoryStore {
    /// What the names of repositories begin with, by which `prune` knows them.
    package static let namePrefix = "git-"
    /// Longest wait for what another build fetches of the same remote: as long as a server that hangs is waited for.
    ///
    /// Who has waited so long fetches into a repository of its own.
    static let patience = Duration.seconds(300)

    /// One object of a remote, and how it is brought here.
    struct FetchRequest: Sendable {
        var remote: GitRemote
        /// What sets repositories of the same remote apart.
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

    /// What goes on in a repository.
    private struct Use {
        var count = 0
        var isFetching = false
        /// Those who want to fetch next.
        var waiters: [Waiter] = []
    }

    private let root: String
    private let patience: Duration
    private var uses: [String: Use] = [:]
    private var lastNumber: UInt64 = 0

    /// Removes what a crash left half done.
    init(root: String, patience: Duration = patience) throws {
        self.root = root
        self.patience = patience
        FileTree.remove(root + "/scratch")
        for name in ["scratch", "repositories"] {
            try FileManager.default.createDirectory(atPath: "\(root)/\(name)", withIntermediateDirectories: true)
        }
    }

    /// Runs `body` with a directory of its own, which is gone afterwards.
    nonisolated func withScratch<Value: Sendable>(
        _ body: @Sendable (String) async throws -> Value
    ) async throws -> Value {
        let directory = root + "/scratch/" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: directory, withIntermediateDirectories: false)
        defer { FileTree.remove(directory) }
        return try await body(directory)
    }

    /// Runs `body` with a repository that has what is needed; `scratch` is a directory of the caller's.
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

    /// The path of a repository that has what is needed, after it was fetched by this build or by another one.
    private nonisolated func repository(_ name: String, for need: FetchRequest, scratch: String) async throws -> String {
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

    /// `text` describes the repository if its use succeeded.
    private func end(_ name: String, text: String?) {
        let directory = KeptDirectory(path: "\(root)/repositories/\(name)")
        if let text { directory.noteUse(text, at: UnixTime.now() / 1_000_000_000) }
        uses[name]?.count -= 1
        if uses[name]?.count == 0 { uses[name] = nil }
    }

    // MARK: Fetching in turn

    /// Waits until nobody else fetches.
    private func lock(_ name: String) async -> LockResult {
        guard uses[name]?.isFetching == true else {
            uses[name]?.isFetching = true
            return .granted
        }
        lastNumber += 1
        let number = lastNumber
        // Cancelled with the end of this scope.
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
        guard (try? await Task.sleep(for: patience)) != nil else { return }
        removeWaiter(number, name, .timedOut)
    }

    /// Takes a waiter out of line; one that has its turn by now keeps it.
    private func removeWaiter(_ number: UInt64, _ name: String, _ answer: LockResult) {
        guard let index = uses[name]?.waiters.firstIndex(where: { $0.number == number }) else { return }
        uses[name]?.waiters.remove(at: index).answer.resume(returning: answer)
    }

    /// Lets the next in line fetch.
    private func unlock(_ name: String) {
        guard uses[name]?.waiters.isEmpty == false else {
            uses[name]?.isFetching = false
            return
        }
        uses[name]?.waiters.removeFirst().answer.resume(returning: .granted)
    }

    // MARK: The disk account

    /// The repositories with their directories, for the disk account.
    package func usage() -> [(name: String, directory: KeptDirectory, isInUse: Bool)] {
        (DirectoryListing.names(root + "/repositories") ?? []).map { name in
            (name, KeptDirectory(path: "\(root)/repositories/\(name)"), uses[name] != nil)
        }
    }

    /// Removes a repository unless it is in use; returns whether it is gone.
    package func remove(_ name: String) -> Bool {
        guard name.hasPrefix(Self.namePrefix), !name.contains("/"), uses[name] == nil else { return false }
        return FileTree.remove("\(root)/repositories/\(name)") == nil
    }
}

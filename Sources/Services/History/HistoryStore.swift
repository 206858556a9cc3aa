package import ClusterModel
internal import ContentStore
internal import Files
internal import Glibc
package import Interfaces
package import Logging
internal import OCI
internal import Synchronization
internal import Tasks

/// Stores this node's build records and their blobs, in `builds/` and `blobs/` below its root.
///
/// They are written at once but synced only by `secure`, so no client waits for the disk. After a power loss, a record
/// with incomplete blobs is dropped.
package final class HistoryStore: Sendable {
    private struct State {
        /// The running builds, each with the lease that protects its blobs.
        var running: [String: (entry: HistoryEntry, blobs: BlobLease)] = [:]
        var entries: [String: HistoryEntry] = [:]
        /// Blobs of deleted records that were in use at the time.
        var unwanted: Set<Digest> = []
        /// The summaries and tombstones that `passSummaries` has yet to pass.
        var summaries: [String: HistoryEntry] = [:]
        var readers: [UInt64: AsyncStream<Void>.Continuation] = [:]
        var count: UInt64 = 0
        /// Changes with every update, and across restarts.
        var mark = UInt64(max(1, UnixTime.now()))
    }

    let blobs: ContentStore
    private let directory: String
    let limits: HistoryLimits
    private let logger: Logger
    private let state = Mutex(State())
    /// Serialises each read-modify-write of the disk and the state.
    private let changing = Mutex(())

    /// Loads the records below `root`, and drops incomplete ones.
    ///
    /// `onDamage` gets a description of each damaged blob that is deleted.
    package init(
        root: String, limits: HistoryLimits, logger: Logger, onDamage: @escaping @Sendable (String) -> Void = { _ in }
    ) throws {
        var disk = DiskCalls()
        disk.sync = { _ in 0 }
        blobs = try ContentStore(root: root, disk: disk, onDamage: onDamage)
        directory = root + "/builds"
        self.limits = limits
        self.logger = logger
        guard mkdir(directory, 0o700) == 0 || errno == EEXIST else {
            throw SystemError("mkdir", directory, code: errno)
        }
        let entries = load()
        state.withLock { $0.entries = entries }
        for entry in entries.values { summarize(entry) }
        let wanted = Set(entries.values.flatMap { $0.blobs.map(\.digest) })
        for blob in try blobs.list() where !wanted.contains(blob) { try blobs.delete(blob) }
        removeExpired()
    }

    private func load() -> [String: HistoryEntry] {
        var entries: [String: HistoryEntry] = [:]
        for name in DirectoryListing.names(directory) ?? [] {
            let path = "\(directory)/\(name)"
            do {
                let bytes = try FileDescriptor.open(path, O_RDONLY).readAll(
                    bytesMax: HistoryEntry.documentBytesMax * 2, name: path)
                let entry = try HistoryEntry(decoding: bytes ?? [])
                let isWhole = entry.blobs.allSatisfy { (try? blobs.size(of: $0.digest)) == $0.size }
                if isWhole, path == self.path(of: entry.reference) {
                    entries[entry.reference] = entry
                    continue
                }
                logger.warning("dropping a build record with missing blobs", metadata: ["build": "\(entry.reference)"])
            } catch {
                logger.warning("dropping an unreadable build record", metadata: ["error": "\(path): \(error)"])
            }
            unlink(path)
        }
        return entries
    }

    /// Hashes the reference, because clients choose it and it must not become a path.
    private func path(of reference: String) -> String { "\(directory)/\(Digest.of(reference.utf8).hex)" }

    // MARK: Reading

    /// The summaries of running and finished builds, one per reference.
    package func outlines() -> [HistoryEntry] {
        let lists = state.withLock { state in
            [state.entries.values.map(\.outline), state.running.values.map(\.entry.outline)]
        }
        return HistoryMerge.merged(lists)
    }

    /// Returns a build's entry with its document.
    package func entry(of reference: String) -> HistoryEntry? {
        state.withLock { state in
            HistoryMerge.merged([[state.entries[reference], state.running[reference]?.entry].compactMap(\.self)]).first
        }
    }

    /// The version of `outlines`: an equal number means an equal list.
    var mark: UInt64 { state.withLock(\.mark) }

    /// Returns a stream that signals changes; several may be coalesced.
    package func changes() -> AsyncStream<Void> {
        let (stream, continuation) = AsyncStream.makeStream(of: Void.self, bufferingPolicy: .bufferingNewest(1))
        let number = state.withLock { state in
            state.count += 1
            state.readers[state.count] = continuation
            return state.count
        }
        continuation.onTermination = { [weak self] _ in self?.state.withLock { $0.readers[number] = nil } }
        return stream
    }

    /// Yields outside the lock, because a reader that terminates in this call takes it.
    private func notifyReaders() {
        let readers = state.withLock { state in
            state.mark &+= 1
            return Array(state.readers.values)
        }
        for reader in readers { reader.yield() }
    }

    // MARK: Changes

    /// Registers a running build; the blobs that are written until it is stored are protected.
    package func begin(_ entry: HistoryEntry) {
        let use = blobs.lease()
        let replaced = state.withLock { $0.running.updateValue((entry, use), forKey: entry.reference) }
        replaced?.blobs.end()
        notifyReaders()
    }

    /// Stores a record unless a newer one has its reference, and returns whether it was stored.
    ///
    /// - Throws: if a blob is missing or the write fails; a running build is ended in any case.
    @discardableResult
    package func store(_ entry: HistoryEntry) throws -> Bool {
        defer { end(entry) }
        for blob in entry.blobs where !blobs.contains(blob.digest) { throw ContentStoreError.notFound(blob.digest) }
        return try changing.withLock { _ in
            if let known = state.withLock({ $0.entries[entry.reference] }), !entry.supersedes(known) { return false }
            try write(entry)
            summarize(entry)
            let replaced = state.withLock { $0.entries.updateValue(entry, forKey: entry.reference) }
            removeUnwanted(replaced.map { [$0] } ?? [])
            removeExpired()
            return true
        }
    }

    private func summarize(_ record: HistoryEntry) {
        guard limits.keepsSummaries || record.isDeleted, let summary = SummaryStore.entry(for: record) else { return }
        state.withLock { state in
            // They accumulate only while their store fails.
            guard state.summaries.count < 4 * HistoryLimits.entriesMax else { return }
            state.summaries[record.reference] = summary
        }
    }

    /// Passes the summaries of the records that were stored since the last call that did not throw.
    func passSummaries(to take: ([HistoryEntry]) throws -> Void) rethrows {
        let passed: [String: HistoryEntry] = state.withLock(\.summaries)
        guard !passed.isEmpty else { return }
        try take(passed.values.sorted { $0.created < $1.created })
        state.withLock { $0.summaries = $0.summaries.filter { passed[$0.key] != $0.value } }
    }

    private func end(_ entry: HistoryEntry) {
        let ended = state.withLock { state in
            // A newer build may have taken over the reference.
            state.running[entry.reference]?.entry.created == entry.created
                ? state.running.removeValue(forKey: entry.reference) : nil
        }
        ended?.blobs.end()
        // Removes the blobs of a rejected record, and of records that were deleted while this build held its lease.
        removeUnwanted([entry])
        notifyReaders()
    }

    /// Pins or unpins a record; returns false if there is none.
    ///
    /// - Throws: `BuildError` if too many are pinned, or the error of the disk.
    package func pin(_ reference: String, _ isPinned: Bool) throws -> Bool {
        guard var entry = state.withLock({ $0.entries[reference] }), !entry.isDeleted else { return false }
        guard entry.isPinned != isPinned else { return true }
        if isPinned, let refusal = limits.refusal(toPin: entry, among: state.withLock(\.entries).values) {
            throw BuildError(refusal)
        }
        entry.isPinned = isPinned
        entry.generation &+= 1
        return try store(entry)
    }

    /// Replaces a record with a tombstone, and returns whether the reference was known.
    ///
    /// A record outside `scope` is kept.
    package func delete(_ reference: String, in scope: CacheScope = .root, at time: Int64) throws -> Bool {
        let known = entry(of: reference)
        if let known, !scope.contains(known.scope) { return false }
        if let known, known.isDeleted { return true }
        var entry = HistoryEntry(reference: reference, created: max(time, (known?.created ?? 0) &+ 1))
        entry.isDeleted = true
        entry.scope = scope
        try store(entry)
        return known != nil
    }

    /// Drops the records that have expired since the last build.
    func expire() { changing.withLock { _ in removeExpired() } }

    /// Drops the records that exceed the retention policy.
    private func removeExpired() {
        let expired = state.withLock { state in
            limits.expired(of: state.entries.values, at: UnixTime.now()).compactMap {
                state.entries.removeValue(forKey: $0)
            }
        }
        guard !expired.isEmpty else { return }
        for entry in expired { unlink(path(of: entry.reference)) }
        removeUnwanted(expired)
        notifyReaders()
    }

    /// Deletes the blobs of removed entries, unless another entry references them or they are in use.
    func removeUnwanted(_ gone: [HistoryEntry]) {
        // Hold the lock throughout, because a concurrent new record may have the same blob.
        state.withLock { state in
            // A record that is stored still needs its blobs.
            let removed: [HistoryEntry] = gone.filter { state.entries[$0.reference]?.blobs != $0.blobs }
            state.unwanted.formUnion(removed.flatMap { $0.blobs.map(\.digest) })
            guard !state.unwanted.isEmpty else { return }
            for entry in state.entries.values { state.unwanted.subtract(entry.blobs.map(\.digest)) }
            for blob in state.unwanted {
                do {
                    if try blobs.evict(blob) { state.unwanted.remove(blob) }
                } catch {
                    logger.warning("cannot delete a blob of a build record", metadata: ["error": "\(error)"])
                }
            }
        }
    }

    // MARK: Disk

    private func write(_ entry: HistoryEntry) throws(SystemError) {
        let path = self.path(of: entry.reference)
        // The suffix makes the name invalid, so `load` removes such a file after a crash.
        let fresh = path + ".new"
        let file = try FileDescriptor.open(fresh, O_WRONLY | O_CREAT | O_TRUNC, mode: 0o600)
        do throws(SystemError) {
            try file.writeAll(entry.encoded(), name: fresh)
        } catch {
            unlink(fresh)
            throw error
        }
        guard rename(fresh, path) == 0 else { throw SystemError("rename", path, code: errno) }
    }

    /// Syncs a record and its blobs to disk; does nothing for files that are gone.
    package func secure(_ entry: HistoryEntry) {
        let files = entry.blobs.map { blobs.path(of: $0.digest) } + [path(of: entry.reference)]
        for path in files + [blobs.root + "/blobs/sha256", directory] {
            guard let file = try? FileDescriptor.open(path, O_RDONLY) else { continue }
            if fsync(file.number) != 0 {
                logger.warning(
                    "cannot sync a build record to disk",
                    metadata: ["error": "\(SystemError("fsync", path, code: errno))"])
            }
        }
    }
}

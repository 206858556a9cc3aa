internal import ClusterModel
internal import Dispatch
internal import Files
internal import Fuse
internal import Glibc
package import OCI
internal import Synchronization
internal import Tasks
package import Transfer

/// A chain that one writable snapshot can mount while its layers are being pulled.
///
/// A FUSE file system below the `FileStore` has the files that have not arrived. A commit waits for the pull, so no
/// stored layer lacks a file. See docs/dev/decisions/025-layer-streaming.md.
package final class StreamedChain: Sendable {
    /// Where the missing layers are, by their IDs.
    package typealias Sources = (
        holders: @Sendable (Digest) -> [LayerHolder], observer: @Sendable (Digest) -> PullObserver
    )

    /// The time that cancelled work has to kill its processes before their reads fail, which some need in order to exit.
    private static let killTimeout = Duration.seconds(3)

    /// Lowest first, without duplicates.
    let manifests: [LayerManifest]
    private let store: SnapshotStore
    private let files: StreamedFiles
    private let mount: FuseMount
    /// Relative to the store's root; nil once it has been used.
    private let mountPoint: Mutex<String?>
    private let pulling = DispatchGroup()

    /// Mounts the missing files of a chain, whose manifests are given lowest first; `run` must be called next.
    ///
    /// Returns nil if a snapshot of the chain needs its files.
    ///
    /// - Throws: `SnapshotError`, `SystemError`.
    package init?(_ chain: [LayerManifest], in store: SnapshotStore, from sources: Sources) throws {
        var seen: Set<Digest> = []
        let stack = Array(chain.reversed().filter { seen.insert($0.id).inserted }.reversed())
        guard try store.metacopyCount(of: stack) > 0,
            stack.indices.allSatisfy({ LayerStack(stack[..<$0]).strayWhiteouts(of: stack[$0]).isEmpty })
        else { return nil }
        let relative = "work/\(store.nextNumber())"
        try makeDirectory(store.root + "/" + relative)
        store.pinInAdvance(stack.map(\.id))
        (self.store, manifests) = (store, stack)
        mountPoint = Mutex(relative)
        files = StreamedFiles(of: stack.filter { !store.contains($0.id) }, in: store, from: sources)
        do { mount = try FuseMount(at: store.root + "/" + relative) } catch {
            store.unpin(stack.map(\.id))
            Self.unmount(store.root + "/" + relative)
            throw error
        }
    }

    /// The time for which the snapshot's readers and its commit have waited for the network so far.
    package var waited: Duration { files.waited }

    /// Runs `work`, which may mount the chain, beside `pull`, which stores its layers; returns when both have ended.
    ///
    /// - Throws: the first error of `pull`, of a read or of `work`. After the first two, `work` is cancelled.
    package func run<Value: Sendable>(
        _ work: @escaping @Sendable () async throws -> Value, pull: @escaping @Sendable () async throws -> Void
    ) async throws -> Value {
        // Cancelled work still uses the file system to clean up.
        Task { [files, mount] in
            async let _: Void = files.remote.closeIdleStreams()
            await mount.serve(files)
        }
        defer {
            mount.close()
            withMountPoint { _ in }
            store.unpin(manifests.map(\.id))
        }
        pulling.enter()
        async let _: Void = finish(pull)
        do {
            return try await firstToEnd { [self] in
                let value = try await work()
                try await BlockingThread.run { try self.waitForLayers() }
                return value
            } or: { [files, mount] in
                try? await files.failure.value
                DispatchQueue.global().asyncAfter(deadline: .now() + Self.killTimeout.inSeconds) { mount.close() }
                throw CancellationError()
            }
        } catch {
            // The caller verifies the layers after a failure, because a stored file of theirs may have caused it.
            try? await files.arrival.value
            try Task.checkCancellation()
            try files.failure.outcome?.get()
            throw error
        }
    }

    private func finish(_ pull: () async throws -> Void) async {
        defer { pulling.leave() }
        do { files.arrival.fulfil(try await pull()) } catch {
            files.failure.fail(error)
            files.arrival.fail(error)
        }
    }

    /// Blocks until the pull has ended, which has its own timeouts; throws unless it and all reads have succeeded.
    func waitForLayers() throws {
        files.countWaiters(1)
        pulling.wait()
        files.countWaiters(-1)
        if !mount.isConnected { files.failure.fail(SnapshotError.failed("read", "/dev/fuse", code: ENOTCONN)) }
        try files.failure.outcome?.get()
    }

    /// Passes the mount point to the first caller and unmounts it afterwards; an overlay keeps its own reference.
    @discardableResult
    func withMountPoint<Value>(_ body: (String) throws -> Value) rethrows -> Value? {
        guard let relative = mountPoint.withLock({ $0.take() }) else { return nil }
        defer { Self.unmount(store.root + "/" + relative) }
        return try body(relative)
    }

    private static func unmount(_ path: String) {
        try? MountTable.unmount(path)
        rmdir(path)
    }
}

extension SnapshotStore {
    /// Returns why this node cannot use a `StreamedChain`, or nil if it can; the first call tries a mount.
    package func streamingObstacle() -> String? {
        guard allowsStreaming else { return "--no-layer-streaming is set" }
        guard (try? mounting().mount) == .metacopy else { return "it needs metacopy mounts" }
        guard UserNamespace.current == nil else { return "the node is rootless" }
        return FuseMount.isAvailable ? nil : "/dev/fuse cannot be opened"
    }
}

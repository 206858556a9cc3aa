internal import ClusterModel
internal import Files
internal import Glibc
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Tasks
internal import Transfer

/// Cache mounts (`RUN --mount=type=cache`) for steps.
extension ContainerExecutor {
    /// A cache mount that a step holds.
    struct HeldCache: Sendable {
        let lease: CacheMounts.Lease
        let use: CacheMountUse
        /// Release the cluster-wide locks.
        var unlocks: [@Sendable () -> Void]
        /// The position of the step's first mount that uses it.
        let position: Int
        /// Nil without a synchronizer.
        let plan: CacheMountPlan?
        /// Whether the step is registered with the synchronizer.
        var hasEntered = false
    }

    /// The maximum number of runs of a step whose writes conflict, and of its attempts to get a directory.
    ///
    /// The third run holds the write locks of its mounts, and can conflict only during a partition.
    static let cacheAttemptsMax = 5
    /// The time for which a failed step, and a cancelled one, waits for the commit of its writes, which then continues.
    private static let commitTimeouts = (failed: Duration.seconds(30), cancelled: Duration.seconds(5))

    /// Acquires and updates a step's cache mounts; `conflicts` is as in `CacheMountUse`.
    func acquireCaches(_ request: inout Request, conflicts: Int) async throws {
        for _ in 1..<Self.cacheAttemptsMax {
            do { return try await acquireCachesOnce(&request, conflicts: conflicts) } catch is CacheMountConflict {
                request.heldCaches = []
            }
        }
        try await acquireCachesOnce(&request, conflicts: conflicts)
    }

    /// Acquires each mount once, in key order, and then their write locks in the same order, which prevents deadlocks.
    private func acquireCachesOnce(_ request: inout Request, conflicts: Int) async throws {
        var wanted: [Digest: [Int]] = [:]
        for (position, mount) in request.mounts.enumerated() where mount.mountType == .cache {
            guard mount.input < request.inputs.count else {
                throw OperationError.invalid("mount \(mount.dest): input \(mount.input) is out of range")
            }
            let initial = mount.input >= 0 ? name(of: request.inputs[Int(mount.input)]) : nil
            wanted[CacheMounts.key(of: mount, initial: initial), default: []].append(position)
        }
        guard !wanted.isEmpty else { return }
        let (context, sources) = (request.context, sources(of: request))
        var revocations: [CacheScope: Int64] = [:]
        for scope in context.scope.readable {
            revocations[scope] = synchronizer?.revocationGeneration(in: scope)
        }
        do {
            for (key, positions) in wanted.sorted(by: { $0.key.hex < $1.key.hex }) {
                let mounts = positions.map { request.mounts[$0] }
                let (id, modes) = (mounts[0].cacheOpt.id, mounts.map(\.cacheOpt.sharing))
                // Mounts with the same key get the strictest of their sharing modes.
                let sharing = [Pb_CacheSharingOpt.locked, .private].first(where: modes.contains) ?? modes[0]
                let isReset = context.ignoresCache || context.resetMounts.contains(id)
                let use = CacheMountUse(
                    id: id, rootKey: key, scope: context.scope, writes: mounts.contains { !$0.readonly },
                    hasInitialContent: mounts[0].input >= 0,
                    resetBy: isReset ? context.build?.id.rawValue : nil, sources: sources,
                    secretUse: context.secretUse, revocations: revocations, conflicts: conflicts)
                let held = try await acquire(use, sharing, at: positions[0], context)
                request.heldCaches.append(held)
                for position in positions { request.caches[position] = held.lease }
            }
            let expectsConflict = request.heldCaches.contains { $0.plan?.expectsConflict == true }
            for (index, held) in request.heldCaches.enumerated() where expectsConflict {
                guard let reserve = held.plan?.reserve else { continue }
                request.heldCaches[index].unlocks.append(try await reserve(caches.directory(at: held.lease.path)))
            }
            try await enter(&request)
            try Task.checkCancellation()
        } catch {
            _ = release(request.heldCaches)
            throw error
        }
    }

    /// Returns the identifier of a mount's initial snapshot for its key.
    ///
    /// `uid`, `gid` and `mode` arrive as a snapshot with one empty directory. Its time changes whenever a node rebuilds
    /// it, so only its path, owner and mode count.
    private func name(of initial: LayerChain) -> String {
        guard initial.layers.count == 1, initial.layers[0].bytes == 0,
            let entries = try? snapshots.manifest(of: initial.layers[0].id).entries, entries.count == 1,
            let only = entries.first, only.isDirectory, only.attributes.isEmpty
        else { return "\(initial.id)" }
        return "\(only.path) \(only.uid) \(only.gid) \(only.mode)"
    }

    /// Returns the files that the build added to a step's inputs; layers with a blob belong to base images.
    private func sources(of request: Request) -> StepSources {
        var sources = StepSources(command: request.op.meta.args)
        for mount in request.mounts.reversed() + [request.root]
        where mount.mountType == .bind && request.inputs.indices.contains(Int(mount.input)) {
            for layer in request.inputs[Int(mount.input)].layers.reversed() where layer.blob == nil {
                guard let manifest = try? snapshots.manifest(of: layer.id) else { continue }
                sources.add(
                    manifest, selector: StepMounts.components(mount.selector), at: StepMounts.components(mount.dest))
            }
        }
        return sources
    }

    private func acquire(
        _ use: CacheMountUse, _ sharing: Pb_CacheSharingOpt, at position: Int, _ context: OperationContext
    ) async throws -> HeldCache {
        let notice = "waiting for the cache mount \(use.id), which another step has locked"
        let unlock = try await WaitNotice.during(notice, context.progress) { _ in
            sharing == .locked ? try await synchronizer?.lock(use) : nil
        }
        do {
            // Prepare after locking, when the previous holder has finished writing.
            let plan = try await synchronizer?.prepare(use, context)
            let lease = try await WaitNotice.during(notice, context.progress) { _ in
                try await caches.acquire(
                    use.key, sharing, resetFor: plan == nil ? use.resetBy : plan?.reset, synchronizer: synchronizer)
            }
            return HeldCache(lease: lease, use: use, unlocks: unlock.map { [$0] } ?? [], position: position, plan: plan)
        } catch {
            unlock?()
            throw error
        }
    }

    /// Prepares all cache mount directories of a step in parallel.
    private func enter(_ request: inout Request) async throws {
        let results = await withTaskGroup(of: Result<Int, any Error>.self) { [request] group in
            for (index, held) in request.heldCaches.enumerated() {
                group.addTask { [self] in
                    let create: CacheMountPlan.Create = { [self] in
                        try await BlockingThread.run { [self] in
                            try OperationError.ofOperation { try populate(held, of: request) }
                        }
                    }
                    do {
                        let directory = caches.directory(at: held.lease.path)
                        if let plan = held.plan { try await plan.enter(directory, create) } else { try await create() }
                        return .success(index)
                    } catch { return .failure(error) }
                }
            }
            return await group.reduce(into: [Result<Int, any Error>]()) { $0.append($1) }
        }
        for case .success(let index) in results { request.heldCaches[index].hasEntered = true }
        for case .failure(let error) in results { throw error }
    }

    /// Creates a directory with its initial content, unless it exists; blocks its thread.
    private func populate(_ held: HeldCache, of request: Request) throws {
        let mount = request.mounts[held.position]
        try caches.populate(held.lease) { path in
            guard mount.input >= 0 else { return }
            let chain = request.inputs[Int(mount.input)]
            try snapshots.pin(chain.layers.map(\.id))
            defer { snapshots.unpin(chain.layers.map(\.id)) }
            guard let source = try snapshots.tree(of: chain).find(mount.selector) else {
                throw OperationError.notFound(path: mount.selector)
            }
            guard source.isDirectory else { throw SystemError("open", mount.selector, code: ENOTDIR) }
            var copier = TreeCopier(.init(), from: snapshots, to: try RootedTree(path))
            try copier.copy(source, to: .init(components: [], existing: 0), overwritesMetadata: true)
        }
    }

    /// Commits a step's writes, releases its cache mounts and records each use for `du`.
    ///
    /// - Throws: `CacheMountConflict` or `CancellationError`, if the writes to a mount may not be kept.
    func commitCaches(of request: Request) async throws {
        let commits = releaseCaches(of: request)
        do {
            for (held, commit) in zip(request.heldCaches, commits) where commit.outcome == nil {
                let notice = "waiting to commit the changes to the cache mount \(held.use.id)"
                _ = try? await WaitNotice.during(notice, request.context.progress) { _ in try await commit.value }
            }
            for commit in commits { try await commit.value }
        } catch let error as CancellationError {
            await wait(for: commits)
            throw error
        }
    }

    /// Like `commitCaches`, for a step that has failed or was cancelled: no later step relies on its writes.
    ///
    /// Returns the conflict for which they were discarded, if any.
    @discardableResult
    func abandonCaches(of request: Request) async -> CacheMountConflict? {
        let commits = releaseCaches(of: request)
        await wait(for: commits)
        for case .failure(let conflict as CacheMountConflict)? in commits.map(\.outcome) { return conflict }
        return nil
    }

    private func wait(for commits: [Promise<Void>]) async {
        guard commits.contains(where: { $0.outcome == nil }) else { return }
        let timeout = Task.isCancelled ? Self.commitTimeouts.cancelled : Self.commitTimeouts.failed
        // A task of its own, so that a cancelled caller also waits.
        await Task { _ = try? await withTimeout(timeout) { for commit in commits { try? await commit.value } } }.value
    }

    private func releaseCaches(of request: Request) -> [Promise<Void>] {
        let now = Int64(time(nil))
        for held in request.heldCaches {
            let command = request.op.meta.args.joined(separator: " ")
            caches.directory(at: held.lease.path).metadata.recordUse(
                "cached mount \(request.mounts[held.position].dest) from exec \(command)", at: now)
        }
        return release(request.heldCaches)
    }

    /// Returns the outcome of each commit, after which its directory and its locks are free.
    private func release(_ mounts: [HeldCache]) -> [Promise<Void>] {
        let commits = mounts.map { _ in Promise<Void>() }
        var exits: [CacheMountExit] = []
        for (held, commit) in zip(mounts, commits) {
            let exit = CacheMountExit(directory: caches.directory(at: held.lease.path), use: held.use) {
                [caches] error in
                caches.release(held.lease)
                for unlock in held.unlocks { unlock() }
                commit.settle(error.map { .failure($0) } ?? .success(()))
            }
            if held.hasEntered, synchronizer != nil { exits.append(exit) } else { exit.ended(nil) }
        }
        synchronizer?.leave(exits)
        return commits
    }
}

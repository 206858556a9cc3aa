internal import ClusterModel
package import Files
internal import Glibc
internal import LLB
internal import OCI
internal import Ports
internal import Snapshots
internal import Transfer

/// The directories of `RUN --mount=type=cache`: for steps, and for `du` and `prune`.
extension StepExecutor {
    /// One directory that steps share by name.
    package struct CacheMount: Sendable {
        package let name: String
        package let directory: KeptDirectory
        package let isInUse: Bool
    }

    /// A cache mount that a step has.
    struct HeldCache: Sendable {
        let lease: CacheMounts.Lease
        let use: CacheMountUse
        /// Gives back the lock of the cluster.
        let unlock: (@Sendable () -> Void)?
        /// Whether the keeper knows of the step.
        var hasEntered = false
    }

    package func cacheMounts() -> [CacheMount] {
        caches.kept().map {
            CacheMount(name: $0.name, directory: KeptDirectory(path: caches.path(of: $0.name)), isInUse: $0.isInUse)
        }
    }

    /// Removes a directory unless a step has it; returns whether it is gone.
    package func removeCacheMount(_ name: String) -> Bool { caches.remove(name) }

    /// Lets a keeper see every use of a cache mount; call it before the first step.
    package func keepCacheMounts<Keeper: CacheMountKeeper>(by make: (CacheMountShelf) -> Keeper) -> Keeper {
        let directories = caches.kept().map { caches.directory(at: caches.path(of: $0.name)) }
        let shelf = CacheMountShelf(directories: directories) { [weak caches] key in
            guard let caches, let lease = caches.takeUnused(key) else { return nil }
            return (caches.directory(at: lease.path), { caches.release(lease) })
        }
        let keeper = make(shelf)
        caches.keep(by: keeper)
        return keeper
    }

    /// Takes each cache directory once, in an order that is the same for all steps: none waits for itself or in a circle.
    func acquireCaches(_ request: inout Request, isByHand: Bool) async throws {
        var wanted: [String: (request: CacheMounts.Request, positions: [Int])] = [:]
        for (position, mount) in request.mounts.enumerated() where mount.mountType == .cache {
            guard mount.input < request.inputs.count else {
                throw OperationError.invalid("mount \(mount.dest): input \(mount.input) is out of range")
            }
            let wish = CacheMounts.Request(
                mount.cacheOpt, initial: mount.input >= 0 ? name(of: request.inputs[Int(mount.input)]) : nil,
                selector: mount.selector)
            wanted[wish.key, default: (wish, [])].request.merge(wish)
            wanted[wish.key]?.positions.append(position)
        }
        let context = request.context
        do {
            for (_, (wish, positions)) in wanted.sorted(by: { $0.key < $1.key }) {
                let use = CacheMountUse(
                    id: wish.id, key: wish.key, isLocked: wish.sharing == .locked,
                    writes: positions.contains { !request.mounts[$0].readonly }, isByHand: isByHand,
                    build: context.buildID,
                    renewal: context.ignoresCache && !context.buildID.isEmpty ? context.buildID : nil)
                let held = try await WaitNotice.during(
                    "waiting for the cache mount \(wish.id), which another step has locked", context.progress
                ) { _ in try await acquire(wish, use) }
                request.heldCaches.append(held)
                for position in positions { request.caches[position] = held.lease }
            }
            await enter(&request.heldCaches, context.progress)
            try Task.checkCancellation()
        } catch {
            for held in request.heldCaches { release(held, .unused) }
            throw error
        }
    }

    /// The name of a mount's initial tree in its key.
    ///
    /// `uid`, `gid` and `mode` come as a tree of one empty directory. That has another time whenever a node makes it again,
    /// so only its path, owner and mode count.
    private func name(of initial: LayerChain) -> String {
        guard initial.layers.count == 1, initial.layers[0].bytes == 0,
            let entries = try? snapshots.manifest(of: initial.layers[0].id).entries, entries.count == 1,
            let only = entries.first, only.isDirectory, only.attributes.isEmpty
        else { return "\(initial.id)" }
        return "\(only.path) \(only.uid) \(only.gid) \(only.mode)"
    }

    private func acquire(_ wish: CacheMounts.Request, _ wanted: CacheMountUse) async throws -> HeldCache {
        let unlock = wanted.isLocked ? try await caches.keeper?.lock(wanted) : nil
        do {
            let lease = try await caches.acquire(wish, renewedFor: wanted.renewal)
            var use = wanted
            use.renewal = lease.renewal ?? wanted.renewal
            return HeldCache(lease: lease, use: use, unlock: unlock)
        } catch {
            unlock?()
            throw error
        }
    }

    /// Has the keeper make all directories ready, side by side; only a cancelled step leaves one out.
    private func enter(_ all: inout [HeldCache], _ progress: @escaping OperationContext.Progress) async {
        guard let keeper = caches.keeper, !all.isEmpty else { return }
        let wanted = all.map { (caches.directory(at: $0.lease.path), $0.use) }
        let entered = await withTaskGroup(of: Int?.self) { group in
            for (index, (directory, use)) in wanted.enumerated() {
                group.addTask { (try? await keeper.enter(directory, use, progress)).map { index } }
            }
            return await group.reduce(into: [Int]()) { if let index = $1 { $0.append(index) } }
        }
        for index in entered { all[index].hasEntered = true }
    }

    /// Gives back what a step had, and notes the use of each directory by one of the mounts that showed it.
    func releaseCaches(of request: Request, _ outcome: CacheMountOutcome = .failed) {
        let now = Int64(time(nil))
        for held in request.heldCaches {
            if let position = request.caches.filter({ $0.value.path == held.lease.path }).keys.min() {
                let command = request.op.meta.args.joined(separator: " ")
                KeptDirectory(path: held.lease.path).noteUse(
                    "cached mount \(request.mounts[position].dest) from exec \(command)", at: now)
            }
            release(held, outcome)
        }
    }

    private func release(_ held: HeldCache, _ outcome: CacheMountOutcome) {
        if held.hasEntered { caches.keeper?.leave(caches.directory(at: held.lease.path), held.use, outcome) }
        caches.release(held.lease)
        held.unlock?()
    }
}

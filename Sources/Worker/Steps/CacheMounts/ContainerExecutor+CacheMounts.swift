internal import ClusterModel
internal import Files
internal import Glibc
internal import Interfaces
internal import LLB
internal import OCI
internal import Snapshots
internal import Transfer

/// Cache mounts (`RUN --mount=type=cache`) for steps.
extension ContainerExecutor {
    /// Acquires a step's cache mounts; the caller must release `Request.cacheLease`.
    func acquireCaches(_ request: inout Request, platform: Pb_Platform?) async throws {
        var wanted: [Digest: [Int]] = [:]
        for (position, mount) in request.mounts.enumerated() where mount.mountType == .cache {
            guard mount.input < request.inputs.count else {
                throw OperationError.invalid("mount \(mount.dest): input \(mount.input) is out of range")
            }
            // Steps with different initial content never share a directory.
            let origin = mount.input >= 0 ? "\(name(of: request.inputs[Int(mount.input)])) \(mount.selector)" : ""
            wanted[Digest.of(Array("\(mount.cacheOpt.id)\0\(origin)".utf8)), default: []].append(position)
        }
        guard !wanted.isEmpty else { return }
        guard let cacheMounts else { throw OperationError.unsupported("this executor has no cache mounts") }
        let groups = wanted.sorted { $0.key.hex < $1.key.hex }
        let uses = groups.map { key, positions in
            let mounts = positions.map { request.mounts[$0] }
            let modes = mounts.map(\.cacheOpt.sharing)
            // Mounts with the same key get the strictest of their sharing modes.
            var use = CacheMountUse(
                id: mounts[0].cacheOpt.id, rootKey: key,
                sharing: [Pb_CacheSharingOpt.locked, .private].first(where: modes.contains) ?? modes[0],
                writes: mounts.contains { !$0.readonly })
            use.text = "cached mount \(mounts[0].dest) from exec \(request.op.meta.args.joined(separator: " "))"
            guard mounts[0].input >= 0 else { return use }
            use.fill = { [self, chain = request.inputs[Int(mounts[0].input)]] path in
                try OperationError.ofOperation { try copy(mounts[0].selector, of: chain, to: path) }
            }
            return use
        }
        request.cacheLease = try await cacheMounts.acquire(
            uses, sources: sources(of: request, platform: platform), context: request.context)
        for (group, path) in zip(groups, request.cacheLease.paths) {
            for position in group.value { request.caches[position] = path }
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
    private func sources(of request: Request, platform: Pb_Platform?) -> StepSources {
        // Each architecture has other tools among those files. Stored commands without one count for amd64.
        let architecture: String = platform?.architecture ?? Platform.host.architecture
        var sources = StepSources(command: request.op.meta.args + (architecture == "amd64" ? [] : [architecture]))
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

    /// Copies a mount's initial content into its new directory; blocks its thread.
    private func copy(_ selector: String, of chain: LayerChain, to path: String) throws {
        try snapshots.pin(chain.layers.map(\.id))
        defer { snapshots.unpin(chain.layers.map(\.id)) }
        guard let source = try snapshots.tree(of: chain).find(selector) else {
            throw OperationError.notFound(path: selector)
        }
        guard source.isDirectory else { throw SystemError("open", selector, code: ENOTDIR) }
        var copier = TreeCopier(.init(), from: snapshots, to: try RootedTree(path))
        try copier.copy(source, to: .init(components: [], existing: 0), overwritesMetadata: true)
    }
}

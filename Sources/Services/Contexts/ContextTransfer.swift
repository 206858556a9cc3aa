internal import ClusterModel
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Tasks
internal import Transfer

/// Turns one sync of a client's directory into a layer, and requests only the files whose content is not known.
final class ContextTransfer: DirectorySink {
    /// Returns the content that each listed file is known to have, by index; the layers that name it stay pinned.
    typealias Search = @Sendable ([LayerEntry], [ListedEntry]) async throws -> [Int: LayerEntry.Kind]

    /// The number of files that are hashed while they arrive; BuildKit's clients send four at once.
    private static let hashingMax: Int = 8

    private struct State {
        var listed: [ListedEntry] = []
        /// One for each listed entry; a file is empty until its content is known.
        var entries: [LayerEntry] = []
        var wanted: [Int] = []
        /// The files that are neither requested nor proved by a digest.
        var unverified: Set<Int> = []
        /// The content that the sampled files should have.
        var sampled: [Int: LayerEntry.Kind] = [:]
        var arriving: [Int: StagedLayer.File] = [:]
    }

    private let staged: StagedLayer
    private let isKeyless: Bool
    private let search: Search
    private let state = Mutex(State())

    init(to staged: StagedLayer, isKeyless: Bool, search: @escaping Search) {
        self.staged = staged
        self.isKeyless = isKeyless
        self.search = search
    }

    func receive(_ listed: [ListedEntry]) async throws {
        var new = State(listed: listed)
        new.entries = try await BlockingThread.runPooled { [self] in try listed.map(entry) }
        let known = try await search(new.entries, listed)
        var sampler = ContentSampler(isKeyless: isKeyless)
        for (index, file) in listed.enumerated() {
            guard case .file(let size, let digest) = file.kind else { continue }
            guard let kind = known[index] else {
                sampler.recordChanged()
                new.wanted.append(index)
                continue
            }
            new.entries[index].kind = kind
            guard digest == nil else { continue }
            sampler.recordUnchanged(.init(index: index, size: size, modified: file.modified))
            new.unverified.insert(index)
        }
        for file in sampler.chosen {
            new.sampled[file.index] = known[file.index]
            new.unverified.remove(file.index)
            new.wanted.append(file.index)
        }
        state.withLock { [new] in $0 = new }
    }

    private func entry(for listed: ListedEntry) throws -> LayerEntry {
        let (seconds, rest) = listed.modified.quotientAndRemainder(dividingBy: 1_000_000_000)
        let time = FileTime(
            seconds: rest < 0 ? seconds - 1 : seconds, nanoseconds: UInt32(rest < 0 ? rest + 1_000_000_000 : rest))
        var entry = LayerEntry(
            path: listed.path, mode: listed.mode, uid: listed.uid, gid: listed.gid, modified: time, kind: .fifo)
        switch listed.kind {
        case .directory: entry.kind = .directory(isOpaque: false)
        case .file, .hardlink: entry.kind = .file(size: 0, content: .empty)
        case .generated(let bytes): entry.kind = try staged.add(bytes)
        // Linux gives every symbolic link mode 0777, but other systems send other modes.
        case .symlink(let target):
            entry.kind = .symlink(target: target)
            entry.mode = 0o777
        case .device(true, let major, let minor): entry.kind = .blockDevice(major: major, minor: minor)
        case .device(false, let major, let minor): entry.kind = .characterDevice(major: major, minor: minor)
        case .fifo: break
        }
        guard !listed.attributes.isEmpty else { return entry }
        entry.attributes = listed.attributes.map { ExtendedAttribute(name: Array($0.key.utf8), value: $0.value) }
            .sorted()
        // BuildKit 0.32 ignores the attributes that it cannot set.
        entry.attributes = try staged.storableAttributes(of: entry)
        return entry
    }

    func nextRequests() async throws -> [Int] {
        let wanted = state.withLock { exchange(&$0.wanted, with: []) }
        guard wanted.isEmpty else { return wanted }
        return state.withLock { state in
            // If a sample differs, the last sync was of another directory.
            let isSame = state.sampled.allSatisfy { state.entries[$0.key].kind == $0.value }
            return isSame ? [] : exchange(&state.unverified, with: []).sorted()
        }
    }

    func receive(_ bytes: UnsafeRawBufferPointer, of index: Int) throws {
        try state.withLock { state in
            var file = state.arriving.removeValue(forKey: index) ?? newFile(for: index, state)
            if !bytes.isEmpty {
                try staged.write(bytes, at: file.size, to: &file)
                state.arriving[index] = file
            } else {
                state.entries[index].kind = try staged.finish(file)
            }
        }
    }

    private func newFile(for index: Int, _ state: State) -> StagedLayer.File {
        guard state.arriving.count < Self.hashingMax, case .file(let size, _) = state.listed[index].kind else {
            return StagedLayer.File()
        }
        return staged.file(expectedSize: size)
    }

    /// Stores the layer once the transfer has ended.
    func seal() async throws -> LayerDescriptor {
        try await BlockingThread.run { [self] in
            var (state, inodes) = (state.withLock { exchange(&$0, with: State()) }, [[UInt8]: Int]())
            for (index, link) in state.listed.enumerated() {
                guard case .hardlink(let first) = link.kind else { continue }
                state.entries[index] = state.entries[first]
                state.entries[index].path = link.path
                for path in [link.path, state.listed[first].path] { inodes[path] = first }
            }
            if !inodes.isEmpty { state.entries.linkFiles(by: inodes) }
            return try staged.sealContext(state.entries)
        }
    }
}

internal import ClusterModel
internal import Files
internal import Glibc
internal import LLB
internal import OCI
internal import Snapshots
internal import Tasks
internal import Transfer

/// One execution of a file op.
///
/// An intermediate result that only one later action modifies stays mounted in between.
final class FileOperationRun {
    private enum Result {
        case work(ActiveSnapshot)
        case chain(LayerChain)
        /// Reused in place by the only action that refers to it.
        case consumed
    }

    private let op: Pb_FileOp
    private let inputs: [LayerChain]
    private let snapshots: SnapshotStore
    private let quota: WriteQuota
    /// The result of each action; `uses` counts the references to it, including outputs.
    private var results: [Result] = []
    private var uses: [Int]
    private var open: [ActiveSnapshot] = []
    /// What the commit has to add to each open snapshot.
    private var copied: [ObjectIdentifier: CopiedContents] = [:]
    /// The source layers of copies.
    private var pinned: [Digest] = []
    /// The index of the running action, whose snapshot is already in `results`.
    private(set) var position = 0

    /// The index of the last action that may write the content of a file; -1 if there is none.
    private let lastWriter: Int

    private static let outputsMax = 1024

    init(_ op: Pb_FileOp, inputs: [LayerChain], snapshots: SnapshotStore, quota: WriteQuota) throws(OperationError) {
        guard !op.actions.isEmpty else { throw .invalid("a file op needs at least one action") }
        self.op = op
        self.inputs = inputs
        self.snapshots = snapshots
        self.quota = quota
        lastWriter =
            op.actions.lastIndex {
                if case .mkfile = $0.action { true } else { $0.copy.attemptUnpackDockerCompatibility }
            } ?? -1
        uses = Array(repeating: 0, count: op.actions.count)
        for (number, action) in op.actions.enumerated() {
            for index in Self.references(action) {
                guard index < Int64(inputs.count + number) else {
                    throw .invalid(
                        "file action \(number): input \(index) is out of range; there are \(inputs.count + number)")
                }
                if index >= Int64(inputs.count) { uses[Int(index) - inputs.count] += 1 }
            }
            guard action.output < Self.outputsMax else {
                throw .invalid("file action \(number): output \(action.output) is above \(Self.outputsMax - 1)")
            }
            if action.output >= 0 { uses[number] += 1 }
        }
    }

    /// Returns the input indexes that an action refers to.
    private static func references(_ action: Pb_FileAction) -> [Int64] {
        var indexes = [action.input]
        let owner: Pb_ChownOpt
        switch action.action {
        case .copy(let copy):
            indexes.append(action.secondaryInput)
            owner = copy.owner
        case .mkfile(let file): owner = file.owner
        case .mkdir(let directory): owner = directory.owner
        case .symlink(let link): owner = link.owner
        case .rm, nil: return indexes
        }
        for option in [owner.user, owner.group] {
            if case .byName(let named)? = option.user { indexes.append(named.input) }
        }
        return indexes
    }

    func execute() throws -> [LayerChain?] {
        var outputs: [LayerChain?] = []
        for (number, action) in op.actions.enumerated() {
            position = number
            let work = try writable(action.input)
            results.append(.work(work))
            try perform(action, in: work)
            guard action.output >= 0 else { continue }
            while outputs.count <= Int(action.output) { outputs.append(nil) }
            outputs[Int(action.output)] = try commit(number)
        }
        return outputs
    }

    /// Commits the results of all actions up to and including a failed one; nil marks an action without a result.
    func commitPartialResults() -> [LayerChain?] {
        op.actions.indices.map { number in
            guard results.indices.contains(number) else { return nil }
            if case .consumed = results[number] { return nil }
            return try? commit(number)
        }
    }

    /// Discards all snapshots that are still mounted, and unpins the source layers.
    func release() {
        for work in open { snapshots.discard(work) }
        open = []
        snapshots.unpin(exchange(&pinned, with: []))
    }

    private func perform(_ action: Pb_FileAction, in work: ActiveSnapshot) throws {
        let tree = FileActions(tree: try RootedTree(work.path), quota: quota)
        switch action.action {
        case .mkfile(let file): try tree.makeFile(file, owner: try owner(file.owner))
        case .mkdir(let directory): try tree.makeDirectory(directory, owner: try owner(directory.owner))
        case .symlink(let link): try tree.makeLink(link, owner: try owner(link.owner))
        case .rm(let removal): try tree.remove(removal)
        case .copy(let copy):
            let owner = try owner(copy.owner)
            let (source, sequel) = (try chain(action.secondaryInput), sequel)
            try snapshots.pin(source.layers.map(\.id))
            pinned += source.layers.map(\.id)
            try tree.copy(
                copy, from: snapshots.tree(of: source), in: snapshots, owner: owner, before: sequel,
                copied: &copied[ObjectIdentifier(work), default: CopiedContents()])
        case nil: throw OperationError.unsupported("this version does not support the type of a file action")
        }
    }

    private var sequel: FileActions.Sequel {
        // Only an output is committed before another action can see it.
        guard op.actions[position].output < 0 else { return .nothing }
        return position < lastWriter ? .anything : .otherEntries
    }

    /// Returns a mounted snapshot that an action may modify.
    private func writable(_ index: Int64) throws -> ActiveSnapshot {
        if index >= Int64(inputs.count) {
            let number = Int(index) - inputs.count
            if uses[number] == 1, case .work(let work) = results[number] {
                results[number] = .consumed
                return work
            }
        }
        let work = try snapshots.prepare(over: try chain(index), chargedTo: .current)
        open.append(work)
        return work
    }

    /// Returns an input, or the committed result of an earlier action.
    private func chain(_ index: Int64) throws -> LayerChain {
        guard index >= 0 else { return .scratch }
        guard index >= Int64(inputs.count) else { return inputs[Int(index)] }
        return try commit(Int(index) - inputs.count)
    }

    private func commit(_ number: Int) throws -> LayerChain {
        switch results[number] {
        case .chain(let chain): return chain
        case .consumed: preconditionFailure("the result of file action \(number) was taken over but is used again")
        case .work(let work):
            open.removeAll { $0 === work }
            // The snapshot is consumed even if the commit fails.
            results[number] = .consumed
            let contents = copied.removeValue(forKey: ObjectIdentifier(work)) ?? CopiedContents()
            let chain = work.chain.appending(try snapshots.commit(work, knowing: contents) ?? snapshots.emptyLayer())
            results[number] = .chain(chain)
            return chain
        }
    }

    private func accounts(in index: Int64) throws -> UserDatabase {
        let view = try snapshots.view(of: try chain(index), chargedTo: .current)
        defer { view.release() }
        return try UserDatabase(of: try RootedTree(view.path))
    }

    /// Resolves the owner of new files; names are looked up in the input that the op specifies.
    ///
    /// An unknown name falls back to root, as in BuildKit; existing images rely on that.
    private func owner(_ option: Pb_ChownOpt) throws -> FileActions.Owner? {
        guard option.hasUser || option.hasGroup else { return nil }
        var owner: FileActions.Owner = (0, 0)
        switch option.user.user {
        case .byID(let id)?: owner = (id, id)
        case .byName(let named)?:
            if let user = try accounts(in: named.input).user(named: named.name) { owner = (user.uid, user.gid) }
        case nil: break
        }
        switch option.group.user {
        case .byID(let id)?: owner.gid = id
        case .byName(let named)?: owner.gid = try accounts(in: named.input).group(named: named.name) ?? owner.gid
        case nil: break
        }
        return owner
    }
}

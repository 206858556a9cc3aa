package import LLB
package import Transfer

/// The way in which a vertex's cache key depends on one of its inputs.
package enum InputDependency: Hashable, Sendable {
    /// On the input's cache key, which is known before anything runs.
    case definition
    /// On the content that the op reads, regardless of how and when it was produced.
    case content([ContentSelection])
}

extension InputDependency {
    /// Returns the dependency on each input of `vertex`, in input order.
    ///
    /// An input that becomes part of the result (a root filesystem, the base of a file op, a side of a merge or diff)
    /// counts by definition. An input that is only read counts by content: the source of a copy, or a mount without an
    /// output. A read-only mount's output has the input's layers, with files that no selection covers.
    package static func all(of vertex: Vertex) -> [InputDependency] {
        all(of: vertex.operation, inputs: vertex.inputs.count)
    }

    private static func all(of operation: Pb_Op, inputs count: Int) -> [InputDependency] {
        switch operation.op {
        case .exec(let exec): dependencies(of: exec, count: count)
        case .file(let file): dependencies(of: file, count: count)
        default: Array(repeating: .definition, count: count)
        }
    }

    /// Returns the parts of each input that the op reads; nil if it may read everything or builds a result on the
    /// input.
    package static func reads(of operation: Pb_Op, inputs count: Int) -> [[ContentSelection]?] {
        if case .passthrough(let passthrough) = operation.op {
            // An input that is only required must be built, but is not read.
            return (0..<count).map { passthrough.outputs.contains(Int64($0)) ? nil : [] }
        }
        return all(of: operation, inputs: count).map { dependency in
            guard case .content(let selections) = dependency else { return nil }
            return selections
        }
    }

    private static func dependencies(of exec: Pb_ExecOp, count: Int) -> [InputDependency] {
        (0..<count).map { index in
            let mounts = exec.mounts.filter { $0.input == Int64(index) }
            guard !mounts.isEmpty, mounts.allSatisfy(isRead) else { return .definition }
            return .content(mounts.map { ContentSelection(path: $0.selector.isEmpty ? "/" : $0.selector) })
        }
    }

    private static func isRead(_ mount: Pb_Mount) -> Bool {
        guard mount.output < 0 else { return false }
        return switch mount.contentCache {
        case .on: true
        case .off: false
        default: mount.mountType == .bind
        }
    }

    private static func dependencies(of file: Pb_FileOp, count: Int) -> [InputDependency] {
        // One pass, because a client chooses the number of actions and the solver serves all builds of a node.
        var byDefinition: Set<Int64> = []
        var selections: [Int64: [ContentSelection]] = [:]
        for action in file.actions {
            byDefinition.formUnion(accountInputs(of: action) + [action.input])
            guard case .copy(let copy) = action.action else {
                byDefinition.insert(action.secondaryInput)
                continue
            }
            selections[action.secondaryInput, default: []].append(
                ContentSelection(
                    path: copy.src, allowsWildcards: copy.allowWildcard, followsSymlinks: copy.followSymlink,
                    includePatterns: copy.includePatterns, excludePatterns: copy.excludePatterns,
                    requiredPaths: copy.requiredPaths))
        }
        return (0..<Int64(count)).map { index in
            guard !byDefinition.contains(index), let read = selections[index] else { return .definition }
            return .content(read)
        }
    }

    /// The inputs in whose `/etc/passwd` and `/etc/group` the action looks up user or group names.
    static func accountInputs(of action: Pb_FileAction) -> [Int64] {
        let owner: Pb_ChownOpt
        switch action.action {
        case .copy(let copy): owner = copy.owner
        case .mkfile(let file): owner = file.owner
        case .mkdir(let directory): owner = directory.owner
        case .symlink(let link): owner = link.owner
        default: return []
        }
        return [owner.user, owner.group].compactMap { option in
            guard case .byName(let name) = option.user else { return nil }
            return name.input
        }
    }
}

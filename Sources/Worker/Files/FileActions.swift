internal import Files
internal import Glibc
internal import GoFormats
internal import LLB
internal import PathPatterns
internal import Snapshots
internal import Transfer

/// Applies the actions of a file op to a mounted snapshot; blocks its thread.
struct FileActions {
    typealias Owner = (uid: UInt32, gid: UInt32)

    let tree: RootedTree
    let quota: WriteQuota

    func makeFile(_ action: Pb_FileActionMkFile, owner: Owner?) throws {
        let location = try tree.resolve(action.path)
        guard !location.components.isEmpty else {
            throw OperationError.invalid("mkfile: \"\(action.path)\" is not a file name")
        }
        let (parent, name) = try tree.openParent(of: location)
        let flags = O_WRONLY | O_CREAT | O_TRUNC | O_NONBLOCK
        try tree.open(location, flags, mode: UInt32(action.mode & 0o777))
            .writeAll(action.data, name: action.path)
        let time = Self.time(action.timestamp)
        guard !location.exists else {
            return try RootedTree.setMetadata(parent, name, owner: owner, mode: nil, time: time, shown: action.path)
        }
        try RootedTree.setMetadata(
            ofNew: name, in: parent, owner: owner, mode: UInt32(action.mode & 0o777), time: time, shown: action.path)
    }

    func makeDirectory(_ action: Pb_FileActionMkDir, owner: Owner?) throws {
        let mode = UInt32(truncatingIfNeeded: action.mode) & 0o777
        let time = Self.time(action.timestamp)
        let location = try tree.resolve(action.path)
        if location.exists {
            guard tree.status(location)?.isDirectory == true else {
                throw SystemError("mkdir", action.path, code: ENOTDIR)
            }
            return
        }
        if !action.makeParents, location.existing < location.components.count - 1 {
            throw SystemError("mkdir", action.path, code: ENOENT)
        }
        try tree.makeDirectories(action.path, mode: mode, owner: owner, time: time)
    }

    func makeLink(_ action: Pb_FileActionSymlink, owner: Owner?) throws {
        let location = try tree.resolve(action.newpath, followsLast: false)
        let (parent, name) = try tree.openParent(of: location)
        try SystemError.check(symlinkat(action.oldpath, parent.number, name), "symlink", action.newpath)
        try RootedTree.setMetadata(
            ofNew: name, in: parent, owner: owner, mode: nil, time: Self.time(action.timestamp), shown: action.newpath
        )
    }

    func remove(_ action: Pb_FileActionRm) throws {
        let paths = action.allowWildcard ? try tree.expand(action.path) : [action.path]
        if paths.isEmpty, !action.allowNotFound { throw OperationError.notFound(path: action.path) }
        for path in paths {
            let location = try tree.resolve(path, followsLast: false)
            guard !location.components.isEmpty else {
                throw OperationError.invalid("rm: \"\(path)\" is the root directory")
            }
            guard location.exists else {
                guard action.allowNotFound else { throw OperationError.notFound(path: path) }
                continue
            }
            let (parent, name) = try tree.openParent(of: location)
            try FileTree.remove(name, in: parent, shown: path)
        }
    }

    /// What may happen to a snapshot between a copy and its commit.
    enum Sequel {
        case nothing
        /// Further actions, which write no file content.
        case otherEntries
        case anything
    }

    /// Copies files from pinned layers, and leaves as much to the commit as `sequel` allows, which it adds to `copied`.
    func copy(
        _ action: Pb_FileActionCopy, from source: MergedTree, in snapshots: SnapshotStore, owner: Owner?,
        before sequel: Sequel, copied: inout CopiedContents
    ) throws {
        let paths = action.allowWildcard ? try source.expand(action.src) : [action.src]
        if paths.isEmpty {
            guard action.allowEmptyWildcard else { throw OperationError.notFound(path: action.src) }
            return
        }
        // An archive could overwrite a placeholder.
        let writesContent = sequel == .anything || (action.attemptUnpackDockerCompatibility && paths.count > 1)
        var copier = TreeCopier(
            try options(action, owner), from: snapshots, to: tree, placeholders: writesContent ? nil : copied,
            quota: quota)
        var unpacker = ArchiveUnpacker(
            tree: tree, owner: owner, quota: quota, devices: copier.defersDevices ? [:] : nil)
        defer {
            if !writesContent { copied = copier.copied }
            copied.files.merge(unpacker.devices ?? [:]) { $1 }
        }
        var made: [RootedTree.Location] = []
        for path in paths {
            guard let node = try source.find(path, followsLast: action.followSymlink) else {
                throw OperationError.notFound(path: path)
            }
            // Required paths are relative to the source root, whichever part is copied (BuildKit's `COPY --parents`).
            for required in action.requiredPaths where try source.find(required) == nil {
                throw OperationError.notFound(path: required.hasPrefix("/") ? required : "/\(required)")
            }
            if action.attemptUnpackDockerCompatibility, let file = try snapshots.open(node),
                try unpacker.unpack(file, named: node.entry.displayPath, into: action.dest)
            {
                continue
            }
            let isDirectory = node.isDirectory
            let target = try prepareTarget(action, name: path, isDirectory: isDirectory, owner: owner, made: &made)
            // Several sources may share target directories.
            try copier.copy(
                node, to: target, overwritesMetadata: false,
                listing: paths.count == 1 && sequel == .nothing ? source : nil)
        }
        // Set the times again, because copying into the directories changed them.
        if let time = Self.time(action.timestamp) { try tree.setTimes(of: made, to: time) }
    }

    /// Returns the destination of one source, and creates its parent directories.
    private func prepareTarget(
        _ action: Pb_FileActionCopy, name: String, isDirectory: Bool, owner: Owner?,
        made: inout [RootedTree.Location]
    ) throws -> RootedTree.Location {
        let isInto = action.dest.hasSuffix("/") || action.dest.hasSuffix("/.") || action.dest.isEmpty
        var path = action.dest.isEmpty ? "/" : action.dest
        let copiesContents = isDirectory && action.dirCopyContents
        let existing = try tree.resolve(path)
        let isExistingDirectory = tree.status(existing)?.isDirectory ?? false
        if !action.createDestPath, existing.existing < existing.components.count - 1 {
            throw OperationError.notFound(path: action.dest)
        }
        if !copiesContents, isExistingDirectory || isInto {
            path += "/" + (GoPath.components(name).last ?? "")
        }
        let location = try tree.resolve(path, followsLast: isDirectory)
        let parent = copiesContents ? location : location.parent
        // A numeric mode also applies to the new parent directories.
        let mode = action.modeStr.isEmpty && action.mode >= 0 ? UInt32(action.mode) & 0o777 : 0o755
        made += try tree.makeDirectories(parent.bytes, mode: mode, owner: owner)
        return location
    }

    private func options(_ action: Pb_FileActionCopy, _ owner: Owner?) throws -> TreeCopier.Options {
        var options = TreeCopier.Options()
        options.owner = owner
        if !action.modeStr.isEmpty {
            options.mode = try CopyMode(symbolic: action.modeStr)
        } else if action.mode >= 0 {
            options.mode = .bits(UInt32(action.mode))
        }
        options.time = Self.time(action.timestamp)
        options.filter = try CopyFilter(includes: action.includePatterns, excludes: action.excludePatterns)
        options.replacesExisting = action.alwaysReplaceExistingDestPaths
        return options
    }

    /// Converts nanoseconds since 1970; -1 means no fixed time.
    private static func time(_ nanoseconds: Int64) -> timespec? {
        guard nanoseconds != -1 else { return nil }
        let time: Timestamp = Timestamp(unixNanoseconds: nanoseconds)
        return timespec(tv_sec: Int(time.seconds), tv_nsec: Int(time.nanoseconds))
    }
}

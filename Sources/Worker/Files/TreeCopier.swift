internal import Files
internal import Glibc
internal import PathPatterns
internal import Snapshots
internal import Transfer

/// Copies files and trees from layers, preserving owners, modes, times, extended attributes, hard links, devices and holes.
///
/// Blocks its thread.
struct TreeCopier {
    struct Options {
        /// The owner of the copies; nil keeps each entry's owner.
        var owner: (uid: UInt32, gid: UInt32)?
        var mode: CopyMode = .keep
        /// The modification time of the copies; nil keeps each entry's time.
        var time: timespec?
        /// Selects the entries to copy, with their parent directories; nil copies everything.
        var filter: CopyFilter?
        /// Replaces an entry of another type instead of failing.
        var replacesExisting = false

        /// Gives a layer entry the owner, mode and time of its copy.
        func apply(to entry: inout LayerEntry) {
            if let owner {
                entry.uid = owner.uid
                entry.gid = owner.gid
            }
            if let time { entry.modified = FileTime(seconds: Int64(time.tv_sec), nanoseconds: UInt32(time.tv_nsec)) }
            if case .symlink = entry.kind { return }
            entry.mode = UInt16(mode.apply(to: UInt32(entry.mode), isDirectory: entry.isDirectory) & 0o7777)
        }
    }

    /// An entry of an open directory.
    private struct DirectoryEntry {
        let directory: FileDescriptor
        let name: [CChar]
        /// The path from the tree's root, without a leading slash.
        let path: [UInt8]

        /// The entry at a resolved location.
        init(_ location: RootedTree.Location, in tree: RootedTree) throws(SystemError) {
            (directory, name) = try tree.openParent(of: location)
            path = Array(location.components.joined(separator: [UInt8(ascii: "/")]))
        }

        /// The entry `name` of `parent`, which is open as `directory`.
        init(_ name: [UInt8], in directory: FileDescriptor, of parent: DirectoryEntry) {
            self.directory = directory
            self.name = name.cString
            path = parent.path.isEmpty ? name : parent.path + [UInt8(ascii: "/")] + name
        }

        /// The path for error messages.
        var shown: String { "/" + String(decoding: path, as: UTF8.self) }

        var status: stat? { directory.status(of: name) }
    }

    /// What a target directory takes from its source, as in BuildKit 0.32.
    private enum DirectoryMetadata {
        case all
        /// For an existing directory into which the copy starts.
        case time
        /// For an existing directory that the filter does not select, but that leads to a selected entry.
        case mode
    }

    /// A directory whose contents are being copied.
    private struct OpenDirectory {
        let source: MergedTree.Node
        let target: DirectoryEntry
        let descriptor: FileDescriptor
        /// The path below the start of the copy.
        let relative: String
        let isNew: Bool
        let metadata: DirectoryMetadata
        var remaining: ArraySlice<MergedTree.Child>
    }

    private static let blockBytes: Int64 = 4 << 10

    /// The placeholders that were created, and the entries of the new directories that were left empty.
    private(set) var copied: CopiedContents

    private let options: Options
    private let snapshots: SnapshotStore
    private let tree: RootedTree
    private let usesPlaceholders: Bool
    private let quota: WriteQuota?
    private var plan: DirectoryCopyPlan?
    /// The path of the first copy of each file, during one `copy`.
    ///
    /// As in BuildKit 0.32, the matches of a wildcard share no links: a later match may replace that first copy.
    private var links: [MergedTree.Inode: [UInt8]] = [:]
    /// The results of `leadsToSelection` during one `copy`, by source path.
    private var searched: [[UInt8]: Bool] = [:]
    /// The ancestors of the next entry; recursion through 2,000 nested directories could overflow the stack.
    private var ancestors: [OpenDirectory] = []

    /// Creates a copier from pinned layers into `tree`.
    ///
    /// With `placeholders`, the tree is a snapshot, and its regular files stay empty until the commit.
    init(
        _ options: Options, from snapshots: SnapshotStore, to tree: RootedTree, placeholders: CopiedContents? = nil,
        quota: WriteQuota? = nil
    ) {
        self.options = options
        self.snapshots = snapshots
        self.tree = tree
        self.quota = quota
        copied = placeholders ?? CopiedContents()
        usesPlaceholders = placeholders != nil
    }

    /// Whether device files get placeholders too, because this node cannot create them.
    var defersDevices: Bool { usesPlaceholders && UserNamespace.current != nil }

    /// Copies one entry, whose parent must exist in the target.
    ///
    /// `overwritesMetadata` makes an existing directory take the source's owner, mode and time. With `listing`, the
    /// tree of `source`, new directories may stay empty until the commit; this must then be the snapshot's last change.
    mutating func copy(
        _ source: MergedTree.Node, to target: RootedTree.Location, overwritesMetadata: Bool, listing: MergedTree? = nil
    ) throws {
        if let listing {
            plan = DirectoryCopyPlan(copying: source.entry.path, in: listing) { [options] in options.apply(to: &$0) }
        }
        defer { ancestors = [] }
        try copyEntry(
            source, DirectoryEntry(target, in: tree), relative: "", overwritesMetadata: overwritesMetadata,
            isFree: false)
        try copyContents()
        links = [:]
        searched = [:]
        guard let entries = plan.take()?.entries else { return }
        try quota?.charge(entries.reduce(0) { $0 + Self.cost(of: $1.kind) }, for: target.text)
        copied.entries = entries
    }

    /// The disk usage of a real copy, which a mount or an export of the result may need.
    private static func cost(of kind: LayerEntry.Kind) -> Int64 {
        guard case .file(let size, let content) = kind else { return DiskUsageMeter.entryBytes }
        let data = content.pieces.reduce(size) { $0 - ($1.digest == nil ? $1.length : 0) }
        return max(DiskUsageMeter.entryBytes, (data + blockBytes - 1) / blockBytes * blockBytes)
    }

    /// Copies an entry; a directory is only opened for `copyContents`.
    ///
    /// `isFree` means that this copy created the target's parent, so the name cannot exist.
    private mutating func copyEntry(
        _ source: MergedTree.Node, _ target: DirectoryEntry, relative: String, overwritesMetadata: Bool, isFree: Bool
    ) throws {
        guard !source.isDirectory else {
            return try openDirectory(source, target, relative, overwritesMetadata, isFree: isFree)
        }
        if !relative.isEmpty, try !isWanted(relative) { return }
        if !isFree { try clear(target, isDirectory: false) }
        let (kind, directory) = (source.kind, target.directory.number)
        // As in BuildKit 0.32, only the copies of regular files keep their hard links.
        if case .file = kind, let inode = source.inode {
            if usesPlaceholders { copied.files[target.path] = kind }
            if let first = links[inode] {
                let result = linkat(tree.directory.number, first.cString, directory, target.name, 0)
                return try SystemError.check(result, "link", target.shown)
            }
            links[inode] = target.path
        }
        try quota?.charge(Self.cost(of: kind), for: target.shown)
        func makeNode(_ type: mode_t, _ major: UInt32 = 0, _ minor: UInt32 = 0) throws {
            let device = DeviceNumber(major: major, minor: minor).encoded
            try SystemError.check(mknodat(directory, target.name, type | 0o600, device), "mknod", target.shown)
        }
        switch kind {
        case .file(let size, _):
            let file = try target.directory.open(
                entry: target.name, O_WRONLY | O_CREAT | O_EXCL, mode: 0o600, shown: target.shown)
            if !usesPlaceholders { try snapshots.open(source)?.copy(to: file, size: size, name: target.shown) }
        case .symlink(let destination):
            try SystemError.check(symlinkat(destination.cString, directory, target.name), "symlink", target.shown)
        case .characterDevice where defersDevices, .blockDevice where defersDevices:
            try makeNode(S_IFREG)
            copied.files[target.path] = kind
        case .characterDevice(let major, let minor): try makeNode(S_IFCHR, major, minor)
        case .blockDevice(let major, let minor): try makeNode(S_IFBLK, major, minor)
        case .fifo: try makeNode(S_IFIFO)
        case .directory, .hardlink, .whiteout: preconditionFailure("\(target.shown) has no source")
        }
        try copyMetadata(of: source, to: target)
    }

    private mutating func openDirectory(
        _ source: MergedTree.Node, _ target: DirectoryEntry, _ relative: String, _ overwritesMetadata: Bool,
        isFree: Bool
    ) throws {
        let isSelected = try relative.isEmpty || isWanted(relative)
        guard try isSelected || leadsToSelection(source, relative) else { return }
        let isNew = try isFree || clear(target, isDirectory: true)
        if isNew {
            try quota?.charge(DiskUsageMeter.entryBytes, for: target.shown)
            try SystemError.check(mkdirat(target.directory.number, target.name, 0o700), "mkdir", target.shown)
        }
        let result = try target.directory.open(
            entry: target.name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW, shown: target.shown)
        let children = try isNew && defers(source, relative, as: target) ? [] : source.children
        ancestors.append(
            OpenDirectory(
                source: source, target: target, descriptor: result, relative: relative, isNew: isNew,
                metadata: isNew ? .all : !isSelected ? .mode : overwritesMetadata ? .all : .time,
                remaining: children[...]))
    }

    /// Fills the open directories depth first; each gets its metadata after its contents.
    private mutating func copyContents() throws {
        while var parent = ancestors.popLast() {
            guard let child = parent.remaining.popFirst() else {
                try copyMetadata(of: parent.source, to: parent.target, parent.metadata)
                continue
            }
            ancestors.append(parent)
            let text = String(decoding: child.name, as: UTF8.self)
            try copyEntry(
                child.node, DirectoryEntry(child.name, in: parent.descriptor, of: parent.target),
                relative: parent.relative.isEmpty ? text : "\(parent.relative)/\(text)", overwritesMetadata: true,
                isFree: parent.isNew)
        }
    }

    /// Returns whether the filter selects something below a directory; if not, the copy must not touch its target.
    private mutating func leadsToSelection(_ source: MergedTree.Node, _ relative: String) throws -> Bool {
        guard options.filter?.entersDirectory(relative) != false else { return false }
        if let known = searched[source.entry.path] { return known }
        let leads = try source.children.contains { child in
            let path = relative + "/" + String(decoding: child.name, as: UTF8.self)
            return try isWanted(path) || (child.node.isDirectory && leadsToSelection(child.node, path))
        }
        searched[source.entry.path] = leads
        return leads
    }

    /// Leaves the contents of a new directory to the commit if possible; returns whether it did.
    private mutating func defers(
        _ source: MergedTree.Node, _ relative: String, as target: DirectoryEntry
    ) throws -> Bool {
        // An inherited default ACL would pass on to the contents.
        guard plan != nil, CopiedAttributes.of(target.directory.procPath(of: target.name), shown: "").isEmpty,
            var extended = plan.take()
        else { return false }
        defer { plan = extended }
        return try extended.add(source.entry.path, as: target.path) { node, below in
            guard options.filter != nil else { return true }
            let path: String = relative + String(decoding: below.dropFirst(relative.isEmpty ? 1 : 0), as: UTF8.self)
            return try isWanted(path) || (node.isDirectory && leadsToSelection(node, path))
        }
    }

    /// Returns whether the filter selects the entry itself.
    private func isWanted(_ path: String) throws -> Bool {
        guard let filter = options.filter else { return true }
        try quota?.checkCancellation()
        return filter.selects(path)
    }

    /// Removes an existing target; returns false if it is a directory into which the source is merged.
    @discardableResult
    private func clear(_ target: DirectoryEntry, isDirectory: Bool) throws -> Bool {
        guard let existing = target.status else { return true }
        let isExistingDirectory = existing.isDirectory
        if isDirectory, isExistingDirectory { return false }
        if isDirectory != isExistingDirectory, !options.replacesExisting {
            // A file may replace a file or link, but directories and other types cannot replace each other.
            guard !isDirectory else { throw OperationError.invalid("cannot copy to non-directory: \(target.shown)") }
            throw OperationError.invalid("cannot replace to directory \(target.shown) with file")
        }
        try FileTree.remove(target.name, in: target.directory, shown: target.shown)
        return true
    }

    private func copyMetadata(
        of source: MergedTree.Node, to target: DirectoryEntry, _ part: DirectoryMetadata = .all
    ) throws(SystemError) {
        var entry = source.resolvedEntry
        options.apply(to: &entry)
        let time = timespec(tv_sec: Int(entry.modified.seconds), tv_nsec: Int(entry.modified.nanoseconds))
        guard part == .all else {
            return try RootedTree.setMetadata(
                target.directory, target.name, owner: nil, mode: part == .mode ? UInt32(source.entry.mode) : nil,
                time: time, shown: target.shown)
        }
        let mode: UInt32? = if case .symlink = entry.kind { nil } else { UInt32(entry.mode) }
        let attributes = entry.attributes.map { (name: String(decoding: $0.name, as: UTF8.self), value: $0.value) }
        try RootedTree.setMetadata(
            target.directory, target.name, owner: (entry.uid, entry.gid), mode: mode,
            attributes: attributes.filter { CopiedAttributes.isCopied($0.name) }, time: time, shown: target.shown)
    }
}

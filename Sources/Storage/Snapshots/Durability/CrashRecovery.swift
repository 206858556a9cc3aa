internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Cleans up a store's root at startup: a killed process may have left mounts and unfinished layers.
struct CrashRecovery {
    /// The maximum age of an interrupted pull; a build that needs the layer is retried soon or never.
    private static let partialPullMaxAgeSeconds = 3 * 24 * 3_600

    /// The layout of a store; it changes with `LayerManifest.formatVersion` too.
    static let format = 4

    let root: String
    let disk: DiskCalls

    /// Unmounts everything and creates the store's directories; returns the number of layers dropped for their format.
    func prepare() throws(SnapshotError) -> Int {
        for mount in try MountTable.mounts(below: root) { try SnapshotError.converting(MountTable.unmount(mount)) }
        let names: [String] = ["layers", "unpacked", "empty", "work", "staging", "removed", "trash", "pulls"]
        for name in names + FileStore.directories { try makeDirectory(root + "/" + name) }
        return try dropOtherFormats()
    }

    /// Whether a reboot during writes, or the end of a process that was making a layer, may have left files that no layer names.
    func findsUnfinishedLayers() throws -> Bool {
        guard let mark = try readFile(root + "/boot"), mark == Durability.bootID || mark == Durability.cleanMark else {
            return true
        }
        return try ["work", "staging", "pulls"].contains { try !listDirectory(root + "/" + $0).isEmpty }
    }

    /// Removes stale content.
    func clean() throws(SnapshotError) {
        for name in ["work", "staging", "trash"] { try empty(name) }
        // Remove entries that are not named by a digest. A partly deleted layer is replaced when it is rebuilt.
        let layers = root + "/layers"
        for name in try listDirectory(layers) where Digest(hex: name) == nil { FileTree.remove(layers + "/" + name) }
        // A resumed pull verifies its data again, so only the age matters here.
        for name in try listDirectory(root + "/pulls") {
            let path = root + "/pulls/" + name
            var status = stat()
            let isFresh = stat(path, &status) == 0 && status.st_mtim.tv_sec > time(nil) - Self.partialPullMaxAgeSeconds
            if !isFresh || access(path + "/layer/manifest", F_OK) != 0 { FileTree.remove(path) }
        }
        guard try readFile(root + "/boot") != Durability.cleanMark else { return }
        // On a full disk, the next start examines all loose files again.
        _ = try? FileDescriptor.create(root + "/boot", content: Durability.bootID ?? [])
    }

    /// Drops all layers if the format has changed, or if the names of their files are lost.
    private func dropOtherFormats() throws(SnapshotError) -> Int {
        let path = root + "/format"
        let (format, salt) = (Array("\(Self.format)\n".utf8), root + "/salt")
        let found = try readFile(salt)?.count == FileStore.saltBytes ? try readFile(path) : nil
        if found == format { return 0 }
        // Format 3 has only loose files. Its version must not use the store again, because it would miss the others.
        if found == Array("3\n".utf8) {
            let file = try FileDescriptor.file(path, O_WRONLY)
            try SnapshotError.converting(file.writeAll(format, name: path))
            try file.sync(path, disk)
            return 0
        }
        let dropped = try empty("layers")
        for name in ["pulls", "unpacked", "removed"] + FileStore.directories.dropFirst(2) { try empty(name) }
        let random = (0..<FileStore.saltBytes).map { _ in UInt8.random(in: 0 ... .max) }
        try FileDescriptor.create(salt, content: random).sync(salt, disk)
        for name in ["layers", "."] + FileStore.directories.prefix(2) { try syncDirectory(root + "/" + name, disk) }
        try FileDescriptor.create(path, content: format).sync(path, disk)
        return dropped
    }

    /// Removes everything in a directory of the store; returns the number of entries.
    @discardableResult
    private func empty(_ name: String) throws(SnapshotError) -> Int {
        let path = root + "/" + name
        let children = try listDirectory(path)
        for child in children {
            if let failure = FileTree.remove(path + "/" + child) { throw SnapshotError(failure) }
        }
        return children.count
    }
}

extension SnapshotStore {
    /// Checks the layers that an earlier process left unsynced; damaged ones become partial pulls.
    func recoverUnsynced(_ layers: [Digest]) throws {
        for layer in layers where try contains(layer) && durability.mayBeTorn(directory(of: layer)) {
            try LayerInspector(of: self).quarantineNow(layer)
        }
        if quarantineCount > 0 {
            // The files of a layer with a torn manifest, and of one that shared a torn file, were not verified.
            try files.releaseAll()
            try collectFiles()
        }
        for layer in layers {
            let keys = Set(try fileList(of: layer).files.map(\.key))
            try durability.noteWritten(keys)
            durability.syncLater(directory(of: layer), files: keys, in: self)
        }
    }

    /// Describes a newer or unknown layer format, with a remedy; opening such a store drops layers that may be valid.
    package static func formatProblem(at root: String) -> String? {
        let (path, known) = (root + "/format", CrashRecovery.format)
        // A new store has no such file.
        guard access(path, F_OK) == 0 else { return nil }
        let text = String(decoding: (try? readFile(path)) ?? [], as: UTF8.self)
        guard let found = Int(text.dropLast()), text == "\(found)\n", found > 0 else {
            guard (try? listDirectory(root + "/layers"))?.isEmpty == false else { return nil }
            return
                "\(path) is damaged; if this version wrote the layers, repair it with `echo \(known) >\(path)` and run "
                + "`peerbuild store verify --repair`, or delete it to drop the layers"
        }
        guard found > known else { return nil }
        return "its layers have format \(found), and this version knows \(known); use the newer peerbuild or another "
            + "--root, or delete \(path) to drop them"
    }
}

extension MountTable {
    /// Lists the mount points below `root` in this mount namespace, newest first.
    static func mounts(below root: String) throws(SnapshotError) -> [String] {
        try SnapshotError.converting(entries()).map(\.mountPoint).filter { $0.hasPrefix(root + "/") }.reversed()
    }
}

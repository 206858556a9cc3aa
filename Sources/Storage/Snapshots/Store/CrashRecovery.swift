internal import ContentStore
internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// What is done below a store's root before it is used: a process that was killed may have left mounts and halves.
struct CrashRecovery {
    /// Pulls that were cut off are kept this long, in seconds: a build that wants the layer comes back soon or never.
    private static let partialPullMaxAgeSeconds = 3 * 24 * 3_600

    let root: String
    let disk: DiskCalls

    /// Makes the directories and removes what does not belong in them; returns how many layers of another format were
    /// dropped.
    func run() throws(SnapshotError) -> Int {
        for mount in try OverlayMount.mounts(below: root) { try OverlayMount.unmount(mount) }
        for name in ["layers", "work", "staging", "trash", "pulls"] { try makeDirectory(root + "/" + name) }
        let dropped = try dropOtherFormats()
        for name in ["work", "staging", "trash"] { try empty(name) }
        // Nobody looks for what has no layer's name. A layer that was half deleted by hand gives way when it is made anew.
        let layers = root + "/layers"
        for child in try FileDescriptor.directory(layers).names(layers) {
            let name = String(decoding: child, as: UTF8.self)
            if Digest(hex: name) == nil { FileTree.remove(layers + "/" + name) }
        }
        // What a pull had brought is hashed again when it goes on; here only its age counts.
        let pulls = root + "/pulls"
        for child in try FileDescriptor.directory(pulls).names(pulls) {
            let path = pulls + "/" + String(decoding: child, as: UTF8.self)
            var status = stat()
            let isFresh = stat(path, &status) == 0 && status.st_mtim.tv_sec > time(nil) - Self.partialPullMaxAgeSeconds
            if !isFresh || access(path + "/layer/manifest", F_OK) != 0 { FileTree.remove(path) }
        }
        return dropped
    }

    /// Layers are named by digests of their manifests, so that those of another format are never asked for again.
    private func dropOtherFormats() throws(SnapshotError) -> Int {
        let path = root + "/format"
        let format = Array("\(LayerManifest.formatVersion)\n".utf8)
        if try readFile(path) == format { return 0 }
        let dropped = try empty("layers")
        try empty("pulls")
        try FileDescriptor.create(path, content: format).sync(path, disk)
        return dropped
    }

    /// Removes everything in a directory of the store; returns the number of entries.
    @discardableResult
    private func empty(_ name: String) throws(SnapshotError) -> Int {
        let path = root + "/" + name
        let children = try FileDescriptor.directory(path).names(path)
        for child in children {
            let failure = FileTree.remove(path + "/" + String(decoding: child, as: UTF8.self))
            if let failure { throw SnapshotError(failure) }
        }
        return children.count
    }
}

internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// The directory of one layer, whether committed, staged or being pulled.
///
/// `manifest` is its canonical encoding, `chunks` the chunk index, and `files` the `FileList`. `Durability` may add a marker.
struct LayerDirectory: Sendable, Hashable {
    let path: String

    var manifestPath: String { path + "/manifest" }
    var chunksPath: String { path + "/chunks" }
    var fileListPath: String { path + "/files" }

    // MARK: Content

    /// Reads the encoded manifest; returns nil if it is missing, unreadable or does not match `layer`.
    func encodedManifest(of layer: Digest) throws(SnapshotError) -> [UInt8]? {
        do { return try readFile(manifestPath).flatMap { Digest.of($0) == layer ? $0 : nil } } catch {
            guard case .corruptLayer = LayerFileReader.asDamage(error, of: layer) else { throw error }
            return nil
        }
    }

    /// Like `encodedManifest`, but decodes it.
    func manifest(of layer: Digest) throws(SnapshotError) -> LayerManifest? {
        try encodedManifest(of: layer).flatMap { try? LayerManifest(decoding: $0) }
    }

    func write(_ manifest: LayerManifest) throws(SnapshotError) {
        try FileDescriptor.create(manifestPath, content: manifest.encoded())
    }

    /// Records that the store has all files of the layer from now on.
    func markSealed() throws(SnapshotError) {
        guard utimensat(AT_FDCWD, manifestPath, nil, 0) == 0 else { throw .last("utimensat", manifestPath) }
    }

    /// The time of `markSealed`.
    var sealed: FileTime? { stat.of(manifestPath).map { FileTime($0.st_mtim) } }

    // MARK: Flags

    /// A fact about the layer on this node, which is an extended attribute of its directory.
    enum Flag: String {
        /// A step's Git index has the inodes of its files.
        case inGitIndex = "git"
        /// It was deduplicated; if it is unpacked again, builds still use it.
        case deduplicated
        /// A `COPY` has made it, so no step has seen earlier inodes of its files.
        case copied
    }

    func has(_ flag: Flag) -> Bool {
        (try? ExtendedAttributes.value(of: UserNamespace.attributePrefix + flag.rawValue, at: path, shown: path)) != nil
    }

    func set(_ flag: Flag) {
        try? ExtendedAttributes.set(UserNamespace.attributePrefix + flag.rawValue, to: [1], at: path, shown: path)
    }
}

/// Reads a file of the store; returns nil if it does not exist.
func readFile(_ path: String) throws(SnapshotError) -> [UInt8]? {
    let file: FileDescriptor
    do throws(SystemError) { file = try FileDescriptor.open(path, O_RDONLY) } catch {
        if error.code == ENOENT { return nil }
        throw SnapshotError(error)
    }
    guard let size = file.status?.st_size else { throw .last("fstat", path) }
    return try SnapshotError.converting(file.bytes(at: 0, count: Int(size), name: path))
}

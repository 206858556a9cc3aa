internal import ClusterModel
internal import Files
internal import Glibc
internal import OCI
internal import Tasks
internal import Transfer

/// The file `state-KEY-NUMBER` with a branch's record, whose extended attributes hold its usage for `du`.
///
/// It is rewritten in place, which keeps those attributes. A checksum shows whether a power loss has torn it.
package struct BranchStateFile: Sendable {
    /// The start of the name of a state file.
    package static let prefix = "state-"
    /// The prefix of the file with the `SourceHistory` of a directory whose snapshot may be older.
    private static let sourcesPrefix: String = "sources-"
    /// The first byte of a state file.
    package static let format: UInt8 = 3
    private static let bytesMax = 1 << 20
    /// The attribute in which version 0.2.0 kept the state.
    private static let formerAttribute = UserNamespace.attributePrefix + "mount"
    private static let bootID = Array((FileDescriptor.text(at: "/proc/sys/kernel/random/boot_id") ?? "").utf8)

    let root: String
    let name: String

    var path: String { "\(root)/\(Self.prefix)\(name)" }
    var metadata: PersistentDirectory { PersistentDirectory(path: "\(root)/\(name)", attributesPath: path) }

    /// Returns the name of the branch that a directory or a state file belongs to.
    static func branchName(_ file: String) -> String {
        String(file.trimmingPrefix(prefix).trimmingPrefix(sourcesPrefix))
    }

    /// Returns the record, without a directory that a power loss may have damaged; nil if there is no intact one.
    ///
    /// The state of version 0.2.0 is removed only when its successor is on disk, so a crash repeats the migration.
    func read(_ id: BranchID) -> BranchRecord? {
        // The steps of a rootless node can write the attributes of their directory.
        let former = UserNamespace.current == nil ? PersistentDirectory(path: "\(root)/\(name)") : metadata
        let holder: String = former.attributesPath
        guard let state = try? ExtendedAttributes.value(of: Self.formerAttribute, at: holder, shown: holder) else {
            return readCurrent(id)
        }
        let record: BranchRecord? = try? readCurrent(id) ?? decodeFormer(state, of: id, scopePath: former.scopePath)
        if let record {
            _ = write(record)
            metadata.recordUse("cached mount \(record.mount.id)", at: UnixTime.seconds)
            flush()
            if let directory = try? FileDescriptor.open(root, O_RDONLY | O_DIRECTORY) {
                withExtendedLifetime(directory) { _ = fsync(directory.number) }
            }
        }
        // If it stayed, it would stand in for a lost record, although steps have added secrets to the directory since.
        do { try ExtendedAttributes.remove(Self.formerAttribute, at: holder, shown: holder) } catch { return nil }
        return record
    }

    private func readCurrent(_ id: BranchID) -> BranchRecord? {
        let bytes = (try? FileDescriptor.open(path, O_RDONLY).readAll(bytesMax: Self.bytesMax, name: path)) ?? []
        var reader = ByteReader(bytes)
        guard (try? reader.read(UInt8.self)) == Self.format,
            let boot = try? reader.readBlock("boot", limit: bytes.count),
            let body = try? reader.readBlock("record", limit: bytes.count),
            (try? reader.readDigest()) == Digest.of(body),
            var record = try? BranchRecord(decoding: body), record.mount.key == id.key
        else { return nil }
        if !record.isSynced, boot != Self.bootID || boot.isEmpty { record.directory = nil }
        return record
    }

    /// Writes the record, and returns whether the file is new.
    ///
    /// If that fails, the file is removed: the old record may lack a secret that the directory has.
    func write(_ record: BranchRecord) -> Bool {
        let (body, isNew) = (record.encoded, stat.of(path) == nil)
        var writer = ByteWriter()
        writer.append(Self.format)
        writer.appendBlock(Self.bootID)
        writer.appendBlock(body)
        writer.append(contentsOf: Digest.of(body).bytes)
        do {
            try FileDescriptor.open(path, O_WRONLY | O_CREAT, mode: 0o600).writeAll(writer.bytes, name: path)
        } catch { remove() }
        return isNew
    }

    func flush() {
        guard let file = try? FileDescriptor.open(path, O_RDONLY) else { return }
        if fdatasync(file.number) != 0 { remove() }
        withExtendedLifetime(file) {}
    }

    func remove() { unlink(path) }

    private var sourcesPath: String { "\(root)/\(Self.sourcesPrefix)\(name)" }

    func readSources() -> SourceHistory? {
        let bytes: [UInt8]? = try? FileDescriptor.open(sourcesPath, O_RDONLY).readAll(bytesMax: 16 << 20, name: name)
        return bytes.flatMap { try? SourceHistory(decoding: $0) }
    }

    /// Writes the sources in place; a crash meanwhile drops the directory, because its step has not ended yet.
    func writeSources(_ sources: SourceHistory?) {
        guard let sources else { return }
        do {
            try FileDescriptor.open(sourcesPath, O_WRONLY | O_CREAT, mode: 0o600)
                .writeAll(sources.encoded, name: sourcesPath)
        } catch { removeSources() }
    }

    func removeSources() { unlink(sourcesPath) }

    /// Decodes the state of version 0.2.0; its directory becomes a branch whose writers are unknown.
    private func decodeFormer(_ state: [UInt8], of id: BranchID, scopePath: String) throws -> BranchRecord? {
        var reader = ByteReader(state)
        guard stat.of("\(root)/retired-\(name)") == nil, try reader.read(UInt8.self) == 2 else { return nil }
        _ = try reader.readBlock("boot", limit: reader.remaining)
        let mount = MountName(key: id.key, id: try reader.readShortened(), scope: CacheScope(scopePath) ?? .root)
        let (generation, time) = (try MountGeneration(from: &reader), try reader.read(UInt64.self))
        // The second flag marks a directory in the middle of a merge or a step.
        guard try reader.read(count: 2)[1] == 0 else { return nil }
        _ = try reader.readBlock("layer", limit: Digest.byteCount)
        let history = MountHistory(
            importedAs: .random(in: 1 ... .max), at: time, mark: (try? AccessMark(from: &reader)) ?? .secret,
            generation: generation.stamp)
        return BranchRecord(mount: mount, directory: history)
    }
}

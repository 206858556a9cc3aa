internal import Files
internal import Foundation
internal import Glibc
internal import Interfaces
internal import OCI
internal import Protos
internal import Transfer

/// Validates a sender's list, and passes it and the requested files to a `DirectorySink`.
final class ReceivedList: ReceiverTarget {
    private let sink: any DirectorySink
    private var filter: MetadataOnlyFilter?
    private var entries: [ListedEntry] = []
    /// The sender's id for each of `entries`.
    private var ids: [UInt32] = []
    private var indices: [[UInt8]: Int] = [:]
    /// The index of each requested file, by id.
    private var requested: [UInt32: Int] = [:]
    private var lastPath = ""
    private var lastParent: [UInt8] = []
    private var metadataBytes = 0

    init(sink: any DirectorySink, filter: MetadataOnlyFilter?) {
        self.sink = sink
        self.filter = filter
    }

    func add(_ entry: Fsutil_Types_Stat, _ id: UInt32, digest: Digest?) throws -> Bool {
        for entry in try filter?.take(entry) ?? [entry] {
            try SyncPath.validate(entry.path)
            guard lastPath.isEmpty || SyncPath.precedes(lastPath, entry.path) else {
                throw FileSyncError.protocolViolation("\(entry.path) is listed after \(lastPath)")
            }
            lastPath = entry.path
            let (path, mode) = (Array(entry.path.utf8), GoFileMode.toStat(entry.mode))
            let parent = LayerEntry.parent(of: path)
            guard parent.isEmpty || parent == lastParent || indices[parent].map({ entries[$0].kind }) == .directory
            else {
                throw FileSyncError.protocolViolation("\(entry.path) is listed without its directory")
            }
            lastParent = parent
            var listed = ListedEntry(
                path: path, kind: try kind(of: entry, type: mode & S_IFMT, digest), mode: UInt16(mode & 0o7777),
                modified: entry.modTime)
            listed.uid = entry.uid
            listed.gid = entry.gid
            metadataBytes += path.count + entry.linkname.utf8.count
            for (name, value) in entry.xattrs where DirectoryHandle.isContextAttribute(name) {
                listed.attributes[name] = Array(value)
                metadataBytes += name.utf8.count + value.count
            }
            guard entries.count < LayerManifest.entriesMax, metadataBytes <= LayerManifest.encodedBytesMax else {
                throw FileSyncError.protocolViolation(
                    "the list is too long for a layer at \(entry.path); exclude files in .dockerignore")
            }
            indices[path] = entries.count
            entries.append(listed)
            ids.append(id)
        }
        return false
    }

    private func kind(
        of entry: Fsutil_Types_Stat, type: mode_t, _ digest: Digest?
    ) throws(FileSyncError) -> ListedEntry.Kind {
        let link = Array(entry.linkname.utf8)
        switch type {
        case S_IFDIR: return .directory
        case S_IFIFO: return .fifo
        case S_IFREG where link.isEmpty:
            guard entry.size >= 0 else { throw .protocolViolation("\(entry.path) has \(entry.size) bytes") }
            return .file(size: entry.size, digest: digest)
        case S_IFREG:
            switch indices[link].map({ ($0, entries[$0].kind) }) {
            case (let first, .file)?, (_, .hardlink(let first))?: return .hardlink(first)
            default:
                throw .protocolViolation(
                    "\(entry.path) links to \(entry.linkname), which is not a file listed before it")
            }
        case S_IFLNK:
            guard (1...SyncPath.bytesMax).contains(link.count), !link.contains(0) else {
                throw .protocolViolation("\(entry.path) links to a path of \(link.count) bytes")
            }
            return .symlink(link)
        case S_IFCHR, S_IFBLK:
            let device = try entry.device()
            return .device(isBlock: type == S_IFBLK, major: device.major, minor: device.minor)
        default: throw .protocolViolation("\(entry.path) has mode \(entry.mode), which has no known file type")
        }
    }

    func endList() async throws {
        if let filter {
            // Equal lists must produce identical files.
            let name = Array(MetadataOnlyFilter.fileName.utf8)
            entries.append(
                ListedEntry(path: name, kind: .generated(filter.metadata), mode: 0o644, modified: filter.newest))
        }
        indices = [:]
        try await sink.receive(exchange(&entries, with: []))
    }

    func receive(_ bytes: UnsafeRawBufferPointer, for id: UInt32) throws {
        guard let index = requested[id] else { preconditionFailure("file \(id) was not requested") }
        try sink.receive(bytes, of: index)
    }

    func finish() async throws -> [UInt32] {
        let wanted = try await sink.nextRequests()
        requested = Dictionary(uniqueKeysWithValues: wanted.map { (ids[$0], $0) })
        return wanted.map { ids[$0] }
    }

    func removeUnfinished() {}
}

extension Fsutil_Types_Stat {
    func device() throws(FileSyncError) -> DeviceNumber {
        guard let major = UInt32(exactly: devmajor), let minor = UInt32(exactly: devminor) else {
            throw .protocolViolation("\(path) is device \(devmajor):\(devminor)")
        }
        return DeviceNumber(major: major, minor: minor)
    }
}

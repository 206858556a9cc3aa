internal import Archive
internal import Files
internal import Foundation
internal import Glibc
internal import OCI
internal import Synchronization
internal import Transfer

/// The files of an image or a directory, with the properties that the test compares.
///
/// A file in which a step has recorded what it saw appears as a directory with those files.
struct TreeListing: Sendable {
    enum Property: String, CaseIterable, Sendable {
        case type, content, mode, owner, target, attributes, time
        /// All paths of a regular file in an image.
        case names
        /// The link count of a regular file that a step saw.
        case linkCount = "link count"
    }

    struct Entry: Sendable {
        /// A missing property is not compared.
        var properties: [Property: String]
        /// Of a regular file.
        var size: Int64 = 0
        /// Nil for other types than regular files.
        var modified: FileTime?
        /// Equal for the names of one regular file; nil for other types, and for what a step saw.
        var inode: Int?
    }

    /// The start of the name of a file that has the output of `command`.
    static let recordPrefix = "seen"

    /// By absolute path.
    ///
    /// Bytes outside ASCII are escaped, because strings that differ only in Unicode normalization are equal.
    var entries: [String: Entry] = [:]
    /// The content of `.dockerignore` at the top.
    private(set) var ignoreFile = ""
    private var inodeCount = 0

    /// Returns a command for BusyBox that lists a tree.
    static func command(listing path: String, showsLinkCounts: Bool) -> String {
        "{ find \(path) -exec stat -c '%n|%f|%u:%g|\(showsLinkCounts ? "%h" : "")|%Y|%N' {} + && "
            + "find \(path) -type f -exec sha256sum {} +; }"
    }

    // MARK: Reading

    /// Reads a tar archive of a directory.
    init(archive path: String) throws { try apply(ArchiveStream(try OpenFile(path), .plain)) }

    /// Reads the image in an OCI archive, and verifies the digests of its blobs and layers.
    init(image path: String) throws {
        var (reader, files) = (TarReader(ArchiveStream(try OpenFile(path), .plain)), [String: Data]())
        while let entry = try reader.next() {
            if entry.kind == .file { files[Self.path(entry.name)] = try Self.content(of: entry, &reader) }
        }
        func blob(_ descriptor: Descriptor) throws -> Data {
            guard let data = files["/blobs/sha256/" + descriptor.digest.hex], Self.digest(data) == descriptor.digest
            else { throw HarnessFailure("the blob \(descriptor.digest) is missing or corrupt") }
            return data
        }
        var document = files["/index.json"] ?? Data()
        while let first = (try? JSONDecoder().decode(ImageIndex.self, from: document))?.manifests.first {
            document = try blob(first)
        }
        let manifest = try JSONDecoder().decode(ImageManifest.self, from: document)
        let diffIDs = try manifest.layers.map { layer in
            let stream = ArchiveStream(MemorySource(try blob(layer)), .hashed)
            try apply(stream)
            return try stream.digest()
        }
        guard try JSONDecoder().decode(ImageConfig.self, from: blob(manifest.config)).rootfs.diffIDs == diffIDs else {
            throw HarnessFailure("the image's configuration does not list its layers \(diffIDs)")
        }
        for names in namesByInode.values {
            for name in names { entries[name]?.properties[.names] = names.joined(separator: " ") }
        }
    }

    /// The sorted paths of each regular file.
    var namesByInode: [Int: [String]] {
        var names: [Int: [String]] = [:]
        for (path, entry) in entries { if let inode = entry.inode { names[inode, default: []].append(path) } }
        return names.mapValues { $0.sorted() }
    }

    /// Applies a layer, as the OCI image specification defines it.
    private mutating func apply(_ stream: ArchiveStream) throws {
        var (reader, added) = (TarReader(stream), Set<String>())
        func remove(below path: String) {
            guard entries[path]?.properties[.type] == "directory" else { return }
            entries = entries.filter { !$0.key.hasPrefix(path + "/") || added.contains($0.key) }
        }
        while let member = try reader.next() {
            let path = Self.path(member.name)
            guard let slash = path.lastIndex(of: "/"), path != "/" else { continue }
            let (parent, name) = (String(path[..<slash]), path[slash...].dropFirst())
            if name == ".wh..wh..opq" {
                remove(below: parent)
            } else if name.hasPrefix(".wh.") {
                remove(below: parent + "/" + name.dropFirst(4))
                entries[parent + "/" + name.dropFirst(4)] = nil
            } else {
                if member.kind != .directory { remove(below: path) }
                let content = member.kind == .file ? try Self.content(of: member, &reader) : Data()
                if name.hasPrefix(Self.recordPrefix) {
                    try addRecord(content, at: path)
                } else {
                    entries[path] = try entry(member, content)
                }
                if path == "/.dockerignore" { ignoreFile = String(decoding: content, as: UTF8.self) }
                added.insert(path)
            }
        }
    }

    private mutating func entry(_ member: TarEntry, _ content: Data) throws -> Entry {
        if member.kind == .hardlink {
            guard let first = entries[Self.path(member.linkName)] else {
                throw HarnessFailure("\(Self.path(member.name)) is a hard link to a missing file")
            }
            return first
        }
        let attributes = member.attributes.map { Self.escaped($0.name) + "=" + Self.escaped($0.value) }
        var entry = Entry(properties: [
            .type: "\(member.kind)", .mode: String(member.mode, radix: 8), .owner: "\(member.uid):\(member.gid)",
            .target: Self.escaped(member.linkName), .attributes: attributes.joined(separator: " "),
        ])
        guard member.kind == .file else { return entry }
        inodeCount += 1
        (entry.size, entry.modified, entry.inode) = (member.size, member.modified, inodeCount)
        entry.properties[.content] = Self.digest(content).hex
        return entry
    }

    /// Adds the output of `command`.
    private mutating func addRecord(_ content: Data, at path: String) throws {
        let kinds: [mode_t: TarEntry.Kind] = [S_IFREG: .file, S_IFDIR: .directory, S_IFLNK: .symlink, S_IFIFO: .fifo]
        for line in [UInt8](content).split(separator: 10) {
            let fields = line.split(separator: UInt8(ascii: "|"), omittingEmptySubsequences: false).map(Self.escaped)
            guard fields.count > 1 else {
                entries[path + fields[0].dropFirst(66)]?.properties[.content] = String(fields[0].prefix(64))
                continue
            }
            guard fields.count == 6, let mode = mode_t(fields[1], radix: 16), let kind = kinds[mode & S_IFMT],
                let seconds = Int64(fields[4])
            else { throw HarnessFailure("\(path) has the line \(Self.escaped(line))") }
            var entry = Entry(properties: [.type: "\(kind)", .mode: String(mode & 0o7777, radix: 8), .owner: fields[2]])
            // The field reads 'NAME' -> 'TARGET'.
            if kind == .symlink { entry.properties[.target] = fields[5].split(separator: "'").last.map(String.init) }
            if kind == .file {
                entry.modified = FileTime(seconds: seconds)
                entry.properties[.linkCount] = fields[3].isEmpty ? nil : fields[3]
            }
            entries[path + fields[0]] = entry
        }
    }

    private static func content(of entry: TarEntry, _ reader: inout TarReader) throws -> Data {
        var data = Data()
        try reader.content(of: entry) { bytes, _ in data.append(bytes.assumingMemoryBound(to: UInt8.self)) }
        return data
    }

    private static func digest(_ data: Data) -> Digest {
        data.withUnsafeBytes { (bytes: UnsafeRawBufferPointer) in Digest.of(bytes) }
    }

    private static func path(_ name: [UInt8]) -> String {
        "/" + escaped(name).split(separator: "/").filter { $0 != "." }.joined(separator: "/")
    }

    private static func escaped(_ bytes: some Collection<UInt8>) -> String {
        if bytes.allSatisfy({ $0 >= 32 && $0 < 127 }) { return String(decoding: bytes, as: UTF8.self) }
        return bytes.map { $0 >= 32 && $0 < 127 ? String(UnicodeScalar($0)) : String(format: "%%%02x", $0) }.joined()
    }

    // MARK: Comparing

    /// Describes the first few differences of each property from the expected entries.
    ///
    /// Times from `start` on are those of the build itself, and count as equal.
    static func differences(
        of found: [String: Entry], from expected: [String: Entry], ignoring ignored: Set<Property>, start: Int64
    ) -> [String] {
        func value(_ property: Property, of entry: Entry?) -> String? {
            guard let entry else { return property == .type ? "missing" : nil }
            guard property == .time else { return entry.properties[property] }
            return entry.modified.map { $0.seconds >= start ? "that of the build" : "\($0.seconds)" }
        }
        var lines: [Property: [String]] = [:]
        let properties = Property.allCases.filter { !ignored.contains($0) }
        for path in Set(found.keys).union(expected.keys) {
            let (entry, expectedEntry) = (found[path], expected[path])
            for property in properties {
                guard let actual = value(property, of: entry), let wanted = value(property, of: expectedEntry),
                    actual != wanted
                else { continue }
                lines[property, default: []].append("[\(property.rawValue)] \(path): '\(actual)', not '\(wanted)'")
            }
        }
        return properties.flatMap { property -> [String] in
            let all = lines[property, default: []].sorted()
            return all.prefix(3) + (all.count > 3 ? ["[\(property.rawValue)] \(all.count - 3) more"] : [])
        }
    }
}

private final class MemorySource: ByteSource {
    private let unread: Mutex<Data>

    init(_ data: Data) { unread = Mutex(data) }

    func read(into buffer: UnsafeMutableRawBufferPointer) -> Int {
        var data = unread.withLock { $0 }
        let count = min(data.count, buffer.count)
        data.prefix(count).withUnsafeBytes { (bytes: UnsafeRawBufferPointer) in buffer.copyMemory(from: bytes) }
        data = data.dropFirst(count)
        unread.withLock { [data] in $0 = data }
        return count
    }
}

internal import CLinux
internal import Files
internal import Glibc

/// Copies the content of one regular file: by reference where the file system can, else all but the holes.
///
/// Never by a hard link: steps see the count of links, and programs such as gzip refuse a file that has two.
enum FileCopy {
    /// An entry of an open directory.
    struct Place {
        let directory: FileDescriptor
        let name: [CChar]
        /// From the tree's root, without a leading slash.
        let path: [UInt8]

        /// The entry at a resolved location.
        init(_ location: RootedTree.Location, in tree: RootedTree) throws(SystemError) {
            (directory, name) = try tree.openParent(of: location)
            path = Array(location.components.joined(separator: [UInt8(ascii: "/")]))
        }

        /// The entry `name` of `parent`, which is open as `directory`.
        init(_ name: [UInt8], in directory: FileDescriptor, of parent: Place) {
            self.directory = directory
            self.name = name.map { CChar(bitPattern: $0) } + [0]
            path = parent.path.isEmpty ? name : parent.path + [UInt8(ascii: "/")] + name
        }

        /// For messages only.
        var shown: String { "/" + String(decoding: path, as: UTF8.self) }

        var status: stat? {
            var status = stat()
            return fstatat(directory.number, name, &status, AT_SYMLINK_NOFOLLOW) == 0 ? status : nil
        }
    }

    private static let pieceBytes = 1 << 20
    /// A file up to this size is read and written at once: asking for holes or a clone would cost as much.
    private static let smallBytes = 32 << 10

    /// Makes `target`, which is not there, for its owner only, and returns both files; `status` is the source's.
    static func make(
        of source: Place, _ status: stat, at target: Place
    ) throws(SystemError) -> (source: FileDescriptor, target: FileDescriptor) {
        let to = openat(target.directory.number, target.name, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0o600)
        guard to >= 0 else { throw SystemError("create", target.shown, code: errno) }
        let writer = FileDescriptor(to)
        let from = openat(source.directory.number, source.name, O_RDONLY | O_NOFOLLOW | O_CLOEXEC)
        guard from >= 0 else { throw SystemError("open", source.shown, code: errno) }
        let reader = FileDescriptor(from)
        if status.st_size > 0 { try copyContent(from, to, status, source, target) }
        return (reader, writer)
    }

    private static func copyContent(
        _ from: Int32, _ to: Int32, _ status: stat, _ source: Place, _ target: Place
    ) throws(SystemError) {
        if status.st_size <= smallBytes {
            return try copyBytes(from, to, 0..<status.st_size, source, target)
        }
        if linux_clone_file(from, to) == 0 { return }
        guard ftruncate(to, status.st_size) == 0 else { throw SystemError("write", target.shown, code: errno) }
        var offset: off_t = 0
        while offset < status.st_size {
            let data = linux_seek_data(from, offset)
            if data < 0 {
                if errno == ENXIO { break }
                throw SystemError("read", source.shown, code: errno)
            }
            let hole = linux_seek_hole(from, data)
            let end = hole < 0 ? status.st_size : hole
            try copyRange(from, to, data..<end, source, target)
            offset = end
        }
    }

    private static func copyRange(
        _ reader: Int32, _ writer: Int32, _ range: Range<off_t>, _ source: Place, _ target: Place
    ) throws(SystemError) {
        var from = range.lowerBound
        var to = range.lowerBound
        while from < range.upperBound {
            let count = linux_copy_file_range(reader, &from, writer, &to, min(Int(range.upperBound - from), 1 << 30))
            if count > 0 { continue }
            guard count < 0 else { throw SystemError("read", source.shown, code: ENODATA) }
            guard errno == EXDEV || errno == EINVAL || errno == EOPNOTSUPP || errno == ENOSYS else {
                throw SystemError("copy", "\(source.shown) to \(target.shown)", code: errno)
            }
            return try copyBytes(reader, writer, from..<range.upperBound, source, target)
        }
    }

    private static func copyBytes(
        _ reader: Int32, _ writer: Int32, _ range: Range<off_t>, _ source: Place, _ target: Place
    ) throws(SystemError) {
        let capacity = min(pieceBytes, range.count)
        let piece = UnsafeMutableRawPointer.allocate(byteCount: capacity, alignment: 64)
        defer { piece.deallocate() }
        var offset = range.lowerBound
        while offset < range.upperBound {
            let got = pread(reader, piece, min(capacity, Int(range.upperBound - offset)), offset)
            guard got > 0 else { throw SystemError("read", source.shown, code: got < 0 ? errno : ENODATA) }
            let written = pwrite(writer, piece, got, offset)
            guard written == got else { throw SystemError("write", target.shown, code: written < 0 ? errno : ENOSPC) }
            offset += off_t(got)
        }
    }
}

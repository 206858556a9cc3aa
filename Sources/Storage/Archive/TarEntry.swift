package import Transfer

/// One entry of a tar archive, with its extended headers applied.
package struct TarEntry: Sendable {
    /// POSIX and GNU type flags.
    package enum Kind: UInt8, Sendable {
        case file = 0x30, hardlink, symlink, characterDevice, blockDevice, directory, fifo
    }

    /// A range of data in a sparse file.
    package struct Extent: Sendable {
        package var offset: Int64
        package var count: Int64
    }

    /// The path as raw bytes; it may be invalid UTF-8 or contain `..`.
    package var name: [UInt8]
    package var kind: Kind
    /// Permission bits with setuid, setgid and sticky: 0...0o7777.
    package var mode: UInt16 = 0
    package var uid: UInt32 = 0
    package var gid: UInt32 = 0
    package var modified = FileTime()
    /// The target of a symbolic link, or the earlier entry that a hard link refers to.
    package var linkName: [UInt8] = []
    /// The major number of a device.
    package var major: UInt32 = 0
    /// The minor number of a device.
    package var minor: UInt32 = 0
    /// Extended attributes by their full names, sorted when read.
    package var attributes: [ExtendedAttribute] = []
    /// The file size in bytes.
    package var size: Int64 = 0
    /// The number of content bytes in the archive; set by the reader.
    var storedSize: Int64 = 0
    /// The file ranges of the stored bytes; nil if the file is not sparse.
    package var extents: [Extent]?

    /// Creates an empty entry owned by root, with time 0.
    package init(name: [UInt8], kind: Kind) {
        self.name = name
        self.kind = kind
    }
}

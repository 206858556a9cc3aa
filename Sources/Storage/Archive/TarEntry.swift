package import Transfer

/// One member of a tar archive, with what its extended headers say.
package struct TarEntry: Sendable {
    /// POSIX and GNU type flags.
    package enum Kind: UInt8, Sendable {
        case file = 0x30, hardlink, symlink, characterDevice, blockDevice, directory, fifo
    }

    /// A stretch of data in a sparse file.
    package struct Extent: Sendable {
        /// Where the data begins in the file.
        package var offset: Int64
        /// Its bytes.
        package var count: Int64
    }

    /// The whole path, raw bytes; need not be UTF-8 or stay below anything.
    package var name: [UInt8]
    /// What the member makes.
    package var kind: Kind
    /// Permission bits with setuid, setgid and sticky: 0...0o7777.
    package var mode: UInt16 = 0
    /// The owner's number.
    package var uid: UInt32 = 0
    /// The group's number.
    package var gid: UInt32 = 0
    /// The time of the last change.
    package var modified = FileTime()
    /// Where a symbolic link leads, or the earlier member that a hard link is another name of.
    package var linkName: [UInt8] = []
    /// Of a device: the driver's number.
    package var major: UInt32 = 0
    /// Of a device: its number with the driver.
    package var minor: UInt32 = 0
    /// Extended attributes by their full names, sorted when read.
    package var attributes: [ExtendedAttribute] = []
    /// Bytes of the file.
    package var size: Int64 = 0
    /// Of a member that is read: its bytes in the archive.
    var storedSize: Int64 = 0
    /// Where the stored bytes belong; nil when the file is not sparse.
    package var extents: [Extent]?

    /// A member without content, owned by root, of 1970.
    package init(name: [UInt8], kind: Kind) {
        self.name = name
        self.kind = kind
    }
}

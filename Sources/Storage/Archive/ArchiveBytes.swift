internal import Synchronization

/// An archive in memory, read once.
package final class ArchiveBytes: ByteSource {
    private let rest: Mutex<ArraySlice<UInt8>>

    /// The bytes of `bytes`, from first to last.
    package init(_ bytes: [UInt8]) { rest = Mutex(bytes[...]) }

    /// Copies what is left, as much as fits, and returns how many bytes.
    package func read(into buffer: UnsafeMutableRawBufferPointer) -> Int {
        rest.withLock { rest in
            let count = min(rest.count, buffer.count)
            buffer.copyBytes(from: rest.prefix(count))
            rest = rest.dropFirst(count)
            return count
        }
    }
}

internal import Archive
internal import Synchronization

/// An in-memory byte source.
package final class ArchiveBytes: ByteSource {
    private let rest: Mutex<ArraySlice<UInt8>>

    package init(_ bytes: [UInt8]) { rest = Mutex(bytes[...]) }

    /// Copies as many of the remaining bytes as fit, and returns their number.
    package func read(into buffer: UnsafeMutableRawBufferPointer) -> Int {
        rest.withLock { rest in
            let count = min(rest.count, buffer.count)
            buffer.copyBytes(from: rest.prefix(count))
            rest = rest.dropFirst(count)
            return count
        }
    }
}

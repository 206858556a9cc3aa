/// A blob that can be read from any place, as often as a transfer is tried.
package struct BlobSource: Sendable {
    /// Length in bytes.
    package var size: Int64
    /// Reads at most `count` bytes at `offset`; fewer than one byte only at the end.
    package var read: @Sendable (_ offset: Int64, _ count: Int) throws -> [UInt8]

    package init(size: Int64, read: @escaping @Sendable (_ offset: Int64, _ count: Int) throws -> [UInt8]) {
        self.size = size
        self.read = read
    }

    /// A blob in memory.
    package init(_ bytes: [UInt8]) {
        self.init(size: Int64(bytes.count)) { offset, count in
            Array(bytes[min(Int(offset), bytes.count)..<min(Int(offset) + count, bytes.count)])
        }
    }
}

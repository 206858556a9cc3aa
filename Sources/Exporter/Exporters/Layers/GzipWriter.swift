internal import CDeflate
internal import Glibc
internal import Tasks

/// Writes one gzip member (RFC 1952) without name and time, and compresses its sections on several threads.
///
/// The bytes depend on the input, the level and libdeflate's version, but not on the processors or on how the input is
/// cut into pieces. Several members would be less work, but some readers of archives stop behind the first one.
final class GzipWriter {
    /// Bytes of input in a section; no match leads out of a section, which costs less than 1 % at this size.
    static let sectionBytes = 1 << 20
    /// Sections that are under way at once; one thread that reads and hashes the input feeds no more than eight.
    private static let sectionsMax = min(8, max(1, sysconf(CInt(_SC_NPROCESSORS_ONLN))))

    private let level: Int
    /// Empty once it is written: deflate, no flags, no time, Unix.
    private var head: [UInt8] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3]
    private var open: [UInt8] = []
    private var sections: [BlockingThread.Pending<Result<[UInt8], ExportError>>] = []
    private var checksum: UInt32 = 0
    private var count: UInt32 = 0

    /// `level` is 0 to 9.
    init(level: Int) { self.level = level }

    deinit {
        for section in sections { _ = section.wait() }
    }

    /// Adds bytes; `output` gets whatever is ready.
    func write(_ bytes: UnsafeRawBufferPointer, _ output: (UnsafeRawBufferPointer) throws -> Void) throws {
        checksum = libdeflate_crc32(checksum, bytes.baseAddress, bytes.count)
        count &+= UInt32(truncatingIfNeeded: bytes.count)
        var rest = bytes
        while !rest.isEmpty {
            // Only now that more follows is a full section known not to be the last one.
            if open.count == Self.sectionBytes {
                try pass(leaving: Self.sectionsMax - 1, output)
                sections.append(
                    BlockingThread.begin { [open, level] in
                        Result { () throws(ExportError) in try DeflateSection.make(open, level: level, isLast: false) }
                    })
                open = []
                open.reserveCapacity(Self.sectionBytes)
            }
            let taken = min(rest.count, Self.sectionBytes - open.count)
            open.append(contentsOf: UnsafeRawBufferPointer(rebasing: rest[..<taken]))
            rest = UnsafeRawBufferPointer(rebasing: rest[taken...])
        }
    }

    /// Ends the member.
    func finish(_ output: (UnsafeRawBufferPointer) throws -> Void) throws {
        var last = try DeflateSection.make(open, level: level, isLast: true)
        for number in [checksum, count] { withUnsafeBytes(of: number.littleEndian) { last += $0 } }
        try pass(leaving: 0, output)
        try last.withUnsafeBytes(output)
    }

    /// Waits for the oldest sections and gives them to `output`.
    private func pass(leaving: Int, _ output: (UnsafeRawBufferPointer) throws -> Void) throws {
        if !head.isEmpty { try head.withUnsafeBytes(output) }
        head = []
        while sections.count > leaving { try sections.removeFirst().wait().get().withUnsafeBytes(output) }
    }
}

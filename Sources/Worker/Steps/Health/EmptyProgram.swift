/// A minimal static executable that exits with code 0.
///
/// Running it in a container tests that steps work, without needing an image.
enum EmptyProgram {
    /// The load address.
    private static let address = 0x40_0000
    /// Sizes of an ELF file's header and of its one program header (elf(5)).
    private static let (headerBytes, segmentBytes) = (64, 56)

    #if arch(x86_64)
    private static let machine = 62
    /// `xor edi, edi; mov eax, 231 (exit_group); syscall`.
    private static let code: [UInt8] = [0x31, 0xFF, 0xB8, 0xE7, 0x00, 0x00, 0x00, 0x0F, 0x05]
    #elseif arch(arm64)
    private static let machine = 183
    /// `mov x0, 0; mov x8, 94 (exit_group); svc 0`.
    private static let code: [UInt8] = [
        0x00, 0x00, 0x80, 0xD2, 0xC8, 0x0B, 0x80, 0xD2, 0x01, 0x00, 0x00, 0xD4,
    ]
    #else
    private static let machine = 0
    private static let code: [UInt8] = []
    #endif

    /// The executable's contents; nil on unsupported architectures.
    static var file: [UInt8]? {
        guard !code.isEmpty else { return nil }
        let start = headerBytes + segmentBytes
        // 64 bits, little endian, version 1, executable.
        var bytes: [UInt8] = [0x7F, 0x45, 0x4C, 0x46, 2, 1, 1] + [UInt8](repeating: 0, count: 9)
        bytes += little(2, 2) + little(machine, 2) + little(1, 4)
        bytes += little(address + start, 8) + little(headerBytes, 8) + little(0, 8) + little(0, 4)
        bytes += little(headerBytes, 2) + little(segmentBytes, 2) + little(1, 2) + little(0, 6)
        // One segment, loaded to be read and executed: the whole file. Aligned for pages of 64 KiB.
        bytes += little(1, 4) + little(5, 4) + little(0, 8) + little(address, 8) + little(address, 8)
        bytes += little(start + code.count, 8) + little(start + code.count, 8) + little(0x1_0000, 8)
        return bytes + code
    }

    private static func little(_ value: Int, _ count: Int) -> [UInt8] {
        (0..<count).map { UInt8(truncatingIfNeeded: value >> ($0 * 8)) }
    }
}

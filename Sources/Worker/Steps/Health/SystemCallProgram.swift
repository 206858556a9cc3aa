internal import CSeccomp

/// A static executable that makes a list of system calls, so that a node can run a step without an image.
///
/// It exits with 0, or with a code that tells which call failed first.
struct SystemCallProgram {
    enum Argument: ExpressibleByIntegerLiteral {
        case number(Int32)
        /// A pointer to these bytes and a terminating zero.
        case bytes([UInt8])

        init(integerLiteral value: Int32) { self = .number(value) }

        static func text(_ text: String) -> Argument { .bytes(Array(text.utf8)) }
    }

    /// The load address.
    private static let address = 0x40_0000
    /// Sizes of an ELF file's header and of its one program header (elf(5)).
    private static let (headerBytes, segmentBytes) = (64, 56)
    /// The code is followed by a table with these 64-bit words for each call: its number and five arguments.
    private static let wordsPerCall = 6
    /// The exit code for the first call, as in `code`; runtimes exit with lower ones, and with those from 125.
    private static let firstExitCode = 10

    #if arch(x86_64)
    private static let machine = 62
    private static let code: [UInt8] = [
        0x48, 0x8D, 0x1D, 0x31, 0, 0, 0, 0x6A, 9, 0x5D,  // lea rbx, [table]; push 9; pop rbp
        0xFF, 0xC5, 0x48, 0x8B, 0x03, 0x48, 0x8B, 0x7B, 8,  // next: inc ebp; mov rax, [rbx]; mov rdi, [rbx+8]
        0x48, 0x8B, 0x73, 16, 0x48, 0x8B, 0x53, 24,  // mov rsi, [rbx+16]; mov rdx, [rbx+24]
        0x4C, 0x8B, 0x53, 32, 0x4C, 0x8B, 0x43, 40,  // mov r10, [rbx+32]; mov r8, [rbx+40]
        0x48, 0x83, 0xC3, 48, 0x0F, 0x05,  // add rbx, 48; syscall
        0x48, 0x85, 0xC0, 0x79, 0xDC,  // test rax, rax; jns next
        0x89, 0xEF, 0xB8, 231, 0, 0, 0, 0x0F, 0x05, 0x90,  // mov edi, ebp; mov eax, exit_group; syscall; nop
    ]
    #elseif arch(arm64)
    private static let machine = 183
    private static let code: [UInt8] = [
        0x1000_0193, 0xD280_0134,  // adr x19, table; mov x20, 9
        0x9100_0694, 0xA8C1_0268,  // next: add x20, x20, 1; ldp x8, x0, [x19], 16
        0xA8C1_0A61, 0xA8C1_1263,  // ldp x1, x2, [x19], 16; ldp x3, x4, [x19], 16
        0xD400_0001, 0xB6FF_FF60,  // svc 0; tbz x0, 63, next
        0xAA14_03E0, 0xD280_0BC8, 0xD400_0001, 0xD503_201F,  // mov x0, x20; mov x8, exit_group; svc 0; nop
    ].flatMap { little($0, 4) }
    #endif

    private var calls: [(name: String, path: String, arguments: [Argument])] = []

    /// Appends a call that all architectures have; `path` names its file in messages.
    mutating func call(_ name: String, on path: String, _ arguments: Argument...) {
        precondition(
            arguments.count < Self.wordsPerCall && Self.firstExitCode + calls.count < 125,
            "\(name) is call \(calls.count)")
        calls.append((name, path, arguments))
    }

    /// Describes the call that an exit code stands for; nil for other codes, such as those of signals.
    func failedCall(exitCode: Int32) -> String? {
        let index = Int(exitCode) - Self.firstExitCode
        return calls.indices.contains(index) ? "\(calls[index].name) of /\(calls[index].path)" : nil
    }

    /// The contents of the executable.
    var file: [UInt8] {
        let calls = calls + [("exit_group", "", [0])]
        let start = Self.address + Self.headerBytes + Self.segmentBytes
        let dataAddress = start + Self.code.count + calls.count * Self.wordsPerCall * 8
        var table: [Int] = []
        var data: [UInt8] = []
        for call in calls {
            table.append(Int(seccomp_syscall_resolve_name(call.name)))
            for argument in call.arguments {
                switch argument {
                case .number(let value): table.append(Int(value))
                case .bytes(let bytes):
                    table.append(dataAddress + data.count)
                    data += bytes + [0]
                }
            }
            table += repeatElement(0, count: Self.wordsPerCall - 1 - call.arguments.count)
        }
        let size = dataAddress + data.count - Self.address
        let header: [(value: Int, bytes: Int)] = [
            // The magic number; 64 bits, little endian, version 1; executable.
            (0x464C_457F, 4), (0x01_0102, 4), (0, 8), (2, 2), (Self.machine, 2), (1, 4),
            (start, 8), (Self.headerBytes, 8), (0, 8), (0, 4), (Self.headerBytes, 2), (Self.segmentBytes, 2), (1, 8),
            // One segment, loaded to be read and executed: the whole file. Aligned for pages of 64 KiB.
            (1, 4), (5, 4), (0, 8), (Self.address, 8), (Self.address, 8), (size, 8), (size, 8), (0x1_0000, 8),
        ]
        let parts: [[UInt8]] = [header.flatMap(Self.little), Self.code, table.flatMap { Self.little($0, 8) }, data]
        return Array(parts.joined())
    }

    private static func little(_ value: Int, _ count: Int) -> [UInt8] {
        withUnsafeBytes(of: value.littleEndian) { Array($0.prefix(count)) }
    }
}

internal import Files
internal import Glibc
internal import LLB
internal import OCI

/// Detects the platforms that this host can run through binfmt_misc emulators.
package enum Emulation {
    private static let handlers = "/proc/sys/fs/binfmt_misc"

    /// The 32-bit architecture of each host architecture.
    private static let compatible = ["amd64": "386", "arm64": "arm"]

    /// The start of an ELF executable of each architecture; machine numbers are those of elf.h.
    private static let headers = [
        "amd64": header(62), "arm64": header(183), "riscv64": header(243), "ppc64le": header(21),
        "ppc64": header(21, isBigEndian: true), "s390x": header(22, isBigEndian: true), "386": header(3, bits: 32),
        "mips64le": header(8), "mips64": header(8, isBigEndian: true), "mipsle": header(8, bits: 32),
        "mips": header(8, bits: 32, isBigEndian: true), "loong64": header(258),
        "sparc64": header(43, isBigEndian: true), "arm": header(40, bits: 32),
    ]

    private static func header(_ machine: Int, bits: Int = 64, isBigEndian: Bool = false) -> [UInt8] {
        func field(_ value: Int, bytes: Int) -> [UInt8] {
            let littleEndian = (0..<bytes).map { UInt8(truncatingIfNeeded: value >> (8 * $0)) }
            return isBigEndian ? littleEndian.reversed() : littleEndian
        }
        var bytes: [UInt8] = [0x7F, 0x45, 0x4C, 0x46, bits == 64 ? 2 : 1, isBigEndian ? 2 : 1, 1]
        bytes += field(0, bytes: 1) + field(0, bytes: 8)
        // ET_EXEC, the machine, EV_CURRENT.
        bytes += field(2, bytes: 2) + field(machine, bytes: 2) + field(1, bytes: 4)
        return bytes + [UInt8](repeating: 0, count: 64 - bytes.count)
    }

    /// A private binfmt_misc mount for a node in a container, where the host's handlers apply but are usually not
    /// mounted.
    ///
    /// It is nil outside the initial user namespace, where a mount would create an empty table that hides the host's.
    private static let privateMount: FileDescriptor? = {
        // PROC_USER_INIT_INO of the kernel.
        let initialNamespace: ino_t = 0xEFFF_FFFD
        guard stat.of("/proc/self/ns/user", followingLinks: true)?.st_ino == initialNamespace else { return nil }
        return try? MountTable.openBinfmtMisc()
    }()

    /// The architectures for which an emulator is registered now, sorted by name.
    package static var architectures: [String] {
        guard let directory = access(handlers + "/status", F_OK) == 0 ? handlers : privateMount?.procPath,
            FileDescriptor.text(at: directory + "/status") == "enabled\n"
        else { return [] }
        let names = (DirectoryListing.names(directory) ?? []).filter { $0 != "status" && $0 != "register" }
        let found = names.compactMap { FileDescriptor.text(at: "\(directory)/\($0)") }.flatMap(architectures(of:))
        return Set(found).sorted()
    }

    /// The architectures whose programs a handler runs in containers; `handler` is the text of its file in binfmt_misc.
    ///
    /// Handler names vary between installers, so the magic number decides. A handler needs flag F, which keeps its
    /// interpreter open: the container's root filesystem does not have that file.
    static func architectures(of handler: String) -> [String] {
        var fields: [Substring: Substring] = [:]
        for words in handler.split(separator: "\n").map({ $0.split(separator: " ") }) {
            if let name = words.first { fields[name] = words.dropFirst().first ?? "" }
        }
        let magic = bytes(ofHex: fields["magic"] ?? "")
        guard fields["enabled"] != nil, fields["flags:"]?.contains("F") == true, fields["offset"] == "0", !magic.isEmpty
        else { return [] }
        let mask = fields["mask"].map(bytes(ofHex:)) ?? magic.map { _ in 0xFF }
        return headers.filter { _, header in
            zip(header, zip(magic, mask)).allSatisfy { byte, pattern in (byte ^ pattern.0) & pattern.1 == 0 }
        }.keys.sorted()
    }

    private static func bytes(ofHex text: Substring) -> [UInt8] {
        let digits = text.compactMap(\.hexDigitValue)
        return stride(from: 1, to: digits.count, by: 2).map { UInt8(digits[$0 - 1] << 4 | digits[$0]) }
    }

    /// Throws if the platform's operating system is not Linux.
    ///
    /// Any architecture is accepted: an image can contain programs for other architectures, and the kernel rejects
    /// those that it cannot run.
    static func check(_ platform: Pb_Platform?) throws(OperationError) {
        guard let platform, !platform.os.isEmpty, platform.os != "linux" else { return }
        throw .platformUnsupported(
            requested: Platform(os: platform.os, architecture: platform.architecture).description,
            host: Platform.host.description)
    }

    /// Returns a hint for a failed step if the host cannot run the platform's programs, or nil.
    static func failureHint(for platform: Pb_Platform?) -> String? {
        guard let architecture = platform?.architecture, !runs(architecture) else { return nil }
        return "the step is for linux/\(architecture), and this machine has no emulator for it: "
            + "register QEMU in binfmt_misc, with flag F\n"
    }

    private static func runs(_ architecture: String) -> Bool {
        let host = Platform.host.architecture
        let isNative = architecture.isEmpty || architecture == host
        let isCompatible = compatible[host] == architecture && NativePlatforms.runs32BitPrograms
        return isNative || isCompatible || architectures.contains(architecture)
    }
}

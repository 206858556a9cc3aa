internal import Files
internal import Glibc
internal import LLB
internal import OCI
internal import Processes

/// Detects the platforms that this host can run through binfmt_misc emulators.
package enum Emulation {
    private static let handlers = "/proc/sys/fs/binfmt_misc"

    /// The 32-bit architecture of each host architecture.
    private static let compatible = ["amd64": "386", "arm64": "arm"]

    /// The start of an ELF executable of each architecture; machine numbers are those of elf.h.
    static let headers = [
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

    /// Whether this process shares the host's handlers; the inode is the kernel's PROC_USER_INIT_INO.
    static let isInInitialNamespace = stat.of("/proc/self/ns/user", followingLinks: true)?.st_ino == 0xEFFF_FFFD

    /// A private binfmt_misc mount for a node in a container, where the host's handlers apply but are usually not
    /// mounted.
    ///
    /// It is nil outside the initial user namespace, where a mount would create an empty table that hides the host's.
    static let privateMount = isInInitialNamespace ? try? MountTable.openBinfmtMisc() : nil

    /// The architectures for which an emulator is registered now or can be registered for a step, sorted by name.
    package static var architectures: [String] { registered.union(BundledEmulators.paths.keys).sorted() }

    /// The architectures of the handlers that other programs have registered.
    static var registered: Set<String> {
        guard let directory = access(handlers + "/status", F_OK) == 0 ? handlers : privateMount?.procPath else {
            return probed
        }
        guard FileDescriptor.text(at: directory + "/status") == "enabled\n" else { return [] }
        let names = (DirectoryListing.names(directory) ?? []).filter {
            $0 != "status" && $0 != "register" && !$0.hasPrefix(BundledEmulators.namePrefix)
        }
        return Set(names.compactMap { FileDescriptor.text(at: "\(directory)/\($0)") }.flatMap(architectures(of:)))
    }

    /// The emulated architectures where the handlers cannot be read, as in a rootless container.
    ///
    /// The kernel starts a file that has only a header if a handler matches it. The emulator then rejects the file.
    private static let probed = Set(
        BundledEmulators.names.keys.filter { architecture in
            guard !isNative(architecture), let header = headers[architecture],
                let file = try? FileDescriptor.sealedExecutable(named: "probe", header)
            else { return false }
            return (try? ChildProcess(["probe"], executable: file))?.wait() != nil
        })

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
        guard let architecture = platform?.architecture, !isNative(architecture), !architectures.contains(architecture)
        else { return nil }
        return "the step is for linux/\(architecture), and this machine has no emulator for it: "
            + "register QEMU in binfmt_misc, with flag F\n"
    }

    /// Whether the architecture's programs run without an emulator.
    static func isNative(_ architecture: String) -> Bool {
        let host = Platform.host.architecture
        return architecture.isEmpty || architecture == host
            || (compatible[host] == architecture && NativePlatforms.runs32BitPrograms)
    }
}

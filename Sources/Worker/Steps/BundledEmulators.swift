internal import Files
internal import Glibc
internal import LLB
internal import Processes

/// The static QEMU programs in `PATH` that are named as in BuildKit's image, such as `buildkit-qemu-aarch64`.
///
/// BuildKit starts a step with its own build of QEMU, which also runs the step's child processes. An unmodified QEMU
/// needs binfmt_misc for those, so the node registers it there.
enum BundledEmulators {
    static let namePrefix = "peerbuild-"
    /// QEMU's name of each architecture.
    static let names = [
        "386": "i386", "amd64": "x86_64", "arm": "arm", "arm64": "aarch64", "ppc64le": "ppc64le", "riscv64": "riscv64",
        "s390x": "s390x",
    ]

    /// The emulators that this node can register, by architecture; user namespaces have handlers since Linux 6.7.
    static let paths: [String: String] = {
        guard Emulation.isInInitialNamespace ? Emulation.privateMount != nil : UserNamespace.hasKernel(6, 7) else {
            return [:]
        }
        let directories = (getenv("PATH").map { String(cString: $0) } ?? "").split(separator: ":")
        return names.filter { !Emulation.isNative($0.key) }.compactMapValues { name in
            ChildProcess.findProgram("buildkit-qemu-" + name, in: directories.filter { $0.hasPrefix("/") })
        }
    }()

    /// The handlers of a rootless node's user namespace.
    ///
    /// They hide all of the host's from the moment of the mount, so every emulator is registered at once.
    private static let ownHandlers = Result { () throws(SystemError) -> FileDescriptor in
        let mount = try MountTable.openBinfmtMisc()
        for architecture in paths.keys.sorted() { _ = try register(architecture, in: mount) }
        return mount
    }

    /// Runs a step, with an emulator if its platform needs one that the machine lacks.
    ///
    /// A node that runs as root shares the host's handlers. Each step has one of its own there, so that nodes on one host
    /// do not depend on each other, and the host is unchanged afterwards.
    static func providing<Result>(_ platform: Pb_Platform?, _ step: () throws -> Result) throws -> Result {
        guard let architecture = platform?.architecture, paths[architecture] != nil,
            !Emulation.registered.contains(architecture)
        else { return try step() }
        guard let mount = Emulation.privateMount else {
            _ = try ownHandlers.get()
            return try step()
        }
        let name = try register(architecture, in: mount)
        defer { try? write("-1", to: name, in: mount) }
        return try step()
    }

    /// Returns the name of the new handler.
    private static func register(_ architecture: String, in mount: FileDescriptor) throws(SystemError) -> String {
        let name = namePrefix + architecture + "-" + String(UInt64.random(in: 0 ... .max), radix: 16)
        // The header up to the machine, without the OS ABI and the bit in which ET_EXEC and ET_DYN differ.
        let magic = Array((Emulation.headers[architecture] ?? []).prefix(20))
        let mask = magic.indices.map { (index: Int) -> UInt8 in
            index == 7 || index == 8 ? 0 : index >= 16 && index < 18 && magic[index] == 2 ? 0xFE : 0xFF
        }
        let patterns = [magic, mask].map { $0.map { ($0 < 16 ? "\\x0" : "\\x") + String($0, radix: 16) }.joined() }
        // P keeps argv[0], which QEMU can detect since Linux 5.12. Without C, a setuid program gains no privileges.
        let flags = UserNamespace.hasKernel(5, 12) ? "FOP" : "FO"
        try write(
            ":\(name):M::\(patterns[0]):\(patterns[1]):\(paths[architecture] ?? ""):\(flags)", to: "register", in: mount
        )
        return name
    }

    private static func write(_ text: String, to name: String, in mount: FileDescriptor) throws(SystemError) {
        try FileDescriptor.open(mount.procPath + "/" + name, O_WRONLY).writeAll(
            Array(text.utf8), name: "binfmt_misc/" + name)
    }
}

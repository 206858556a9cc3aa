internal import Files
internal import Glibc
internal import Processes
internal import Synchronization

/// A copy of crun in memory that nobody can change.
///
/// So that no container can write to its file, crun starts itself again from such a copy or from a read-only mount, unless
/// it runs from one already. One copy for all steps gives the same protection and spares each the second start.
final class SealedRuntime: Sendable {
    /// crun has about 1 MB, and 4 MB with all its libraries inside.
    private static let bytesMax = 16 << 20

    /// What changes when the file is replaced or written to, and the copy of that file.
    private let last = Mutex<(version: [Int], copy: FileDescriptor?)>(([], nil))

    /// Nil where the runtime has to start from its file; it protects itself then.
    func copy(of runtime: ContainerRuntime) -> FileDescriptor? {
        // Without root, rules of the machine may grant user namespaces by the program's path.
        guard runtime.isCrun, UserNamespace.current == nil, let file = stat.of(runtime.path, followingLinks: true)
        else { return nil }
        let version = [
            Int(truncatingIfNeeded: file.st_dev), Int(truncatingIfNeeded: file.st_ino), file.st_size,
            file.st_ctim.tv_sec, file.st_ctim.tv_nsec,
        ]
        return last.withLock { last in
            if last.version != version { last = (version, Self.seal(runtime.path)) }
            return last.copy
        }
    }

    private static func seal(_ path: String) -> FileDescriptor? {
        // A copy would lose a label of SELinux or capabilities, and an interpreter could not open the copy of a script.
        guard let file = try? FileDescriptor.open(path, O_RDONLY), ExtendedAttributes.exist(on: file) != true,
            let bytes = try? file.readAll(bytesMax: bytesMax, name: path), bytes.starts(with: "\u{7F}ELF".utf8)
        else { return nil }
        return try? .sealedExecutable(named: "crun", bytes)
    }
}

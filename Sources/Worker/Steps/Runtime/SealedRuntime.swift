internal import Files
internal import Glibc
internal import Processes
internal import Synchronization

/// An immutable in-memory copy of crun.
///
/// To keep containers from overwriting its executable, crun re-executes itself from such a copy or from a read-only
/// mount, unless it already runs from one. One copy for all steps gives the same protection and saves each step that
/// second start.
final class SealedRuntime: Sendable {
    /// crun is about 1 MB, or 4 MB if statically linked.
    private static let bytesMax = 16 << 20

    /// The cached copy, with the file metadata that detects a replaced or modified executable.
    private let last = Mutex<(version: [Int], copy: FileDescriptor?)>(([], nil))

    /// Returns the copy, or nil if the runtime must start from its file and protect itself.
    func copy(of runtime: ContainerRuntime) -> FileDescriptor? {
        // On a rootless node, the host's security policy may allow user namespaces by executable path.
        guard runtime.isCrun, UserNamespace.current == nil, let file = stat.of(runtime.path, followingLinks: true)
        else { return nil }
        return last.withLock { last in
            if last.version != file.version { last = (file.version, Self.seal(runtime.path)) }
            return last.copy
        }
    }

    private static func seal(_ path: String) -> FileDescriptor? {
        // A copy would lose an SELinux label or file capabilities, and an interpreter could not open a copied script.
        guard let file = try? FileDescriptor.open(path, O_RDONLY), ExtendedAttributes.exist(on: file) != true,
            let bytes = try? file.readAll(bytesMax: bytesMax, name: path), bytes.starts(with: "\u{7F}ELF".utf8)
        else { return nil }
        return try? .sealedExecutable(named: "crun", bytes)
    }
}

internal import Interfaces

/// An error while reading a git repository.
package enum GitError: Error, Sendable, CustomStringConvertible, ClientCausedError {
    /// An invalid or forbidden URL, and the reason.
    case address(String, String)
    /// An invalid source attribute: its name, its value and the remedy.
    case attribute(String, String, String)
    case ref(String)
    case unknownRef(String, remote: String)
    case checksumForm(String)
    case checksum(wanted: String, actual: String)
    case noSSHAgent(String)
    /// A required program is missing on this node: its path and its Debian package.
    case programMissing(String, package: String)
    /// Git failed, with its error output.
    case failed(action: String, remote: String, stderr: String)
    case stopped(action: String, remote: String, why: String)
    case directory(String, remote: String)
    case signature(String, String)

    package var description: String {
        switch self {
        case .address(let text, let why): "invalid git address \"\(text)\": \(why)"
        case .attribute(let name, let value, let remedy): "invalid source attribute \(name)=\(value): \(remedy)"
        // Clients match the start of these messages.
        case .ref(let ref): "invalid git ref \"\(ref)\": use a branch, a tag or a full commit hash"
        case .unknownRef(let ref, let remote):
            "repository does not contain ref \(ref): \(remote); use a branch, a tag or a full commit hash"
        case .checksumForm(let text): "invalid checksum \(text) for Git URL, expected hex commit hash"
        case .checksum(let wanted, let actual): "expected checksum to match \(wanted), got \(actual)"
        case .noSSHAgent(let id):
            "no SSH key \"\(id)\" forwarded from the client; pass one with --ssh \(id)"
        case .programMissing(let path, let package):
            "\(path) is required to read git repositories, but is missing on this node; install the package \(package)"
        case .failed(let action, let remote, let stderr):
            "failed to \(action) \(remote): git stderr:\n\(stderr)"
                + (["could not read Username", "Authentication failed"].contains { stderr.contains($0) }
                    ? "\nif the repository is private, pass its token: --secret id=GIT_AUTH_TOKEN" : "")
        case .stopped(let action, let remote, let why): "failed to \(action) \(remote): \(why)"
        case .directory(let path, let remote):
            "invalid subdir \(path): \(remote) has no such directory"
        case .signature(let remote, let why): "failed to verify the signature of \(remote): \(why)"
        }
    }
}
